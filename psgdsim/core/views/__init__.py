"""Elastic membership: numbered views of the workers, and steps that count for all members or for none.

The members of a view train together. Each step that exchanges data ends with a vote, and counts only if all
members have voted. A loss revokes the view. The members then go back to the end of their last step and ask for a new
view, which may admit workers that have no state; such workers copy the state from a member.

Where ranks form groups, a view holds only whole groups. A loss strands the rest of the group: these ranks leave the
view, and wait outside until the group is whole. Each rank then copies from the rank with the same place in another
group.

There is no consensus protocol: one coordinator decides, by the pure function `rules.next_decision`. Two sides of a
network partition can therefore never both continue. `quorum.Quorum` records the workers' requests (`protocol`) and
losses in both modes, applies each decision, returns the answers, and logs the views in `history`. Read `protocol`
first, and then `rules`.
"""
