"""Turn what an earlier release has stored into today's form; no other code knows that such a release existed.

Each kind of stored data has one reader, which calls one module of this package as it opens the data. The conversion
happens in memory. So a folder may be read-only, and the release that wrote it can still use it.

| module | converts |
|---|---|
| `scenarios` | `scenario.yaml`, and any scenario that was copied from one |
| `summaries` | `summary.json` |
| `tables` | `steps.csv` and the other tables |
| `identities` | `fingerprint.json` |
| `checkpoints` | a run's checkpoint, of a simulation or a real run |
| `states` | the state of one rank, and a run's parameters |
| `records` | replay records, and scripts' records |
| `folders` | folders without a list of files, a status or a marker |

Some readers are in lower layers, so this package imports only from `base`. Its tests open the archives in
`tests/support/earlier_releases/`.
"""
