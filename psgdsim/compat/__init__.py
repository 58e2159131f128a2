"""Code that exists only for the programs and the stored files of earlier releases.

| module | keeps working | of releases |
|---|---|---|
| `checkpoints` | run checkpoints in format 1 | up to 0.2 |
| `folders` | run folders without a fingerprint or a status | the first two |
| `keys` | the scenario keys that select an old behaviour | up to 0.4 |
| `records` | the replay of records with other calls | up to 0.5 |
| `settings` | resuming, replaying and exporting a run with the settings that it began with | up to 0.6 |
| `summaries` | summaries that lack keys | up to 0.8 |

These modules import only from `base`. A caller passes in the stored data and any facts from higher layers, and gets the
current form back. Read `settings` first.
"""
