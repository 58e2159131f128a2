"""Images as data sets: the published ones and the user's."""
