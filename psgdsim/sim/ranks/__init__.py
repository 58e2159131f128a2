"""The state of simulated ranks, which all ways of simulating share: processes, mailboxes, members and the barrier."""
