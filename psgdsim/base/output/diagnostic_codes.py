"""The codes of warnings and notes, with each code's usual scenario key and meaning.

Summaries store the codes and users silence them, so a code is never renamed or given another meaning.
"""

from typing import Final

WARNING_CODES: Final = {
    "ambiguous-client": ("", "A number is both a rank and a client's name."),
    "changed-input": ("", "A file, plugin or object has changed since the run began, or cannot be compared."),
    "changed-machines": ("", "A run continues on other machines or devices."),
    "device-choice": ("", "A GPU is unused, or only one of PyTorch and jax uses it."),
    "different-input": ("", "A machine has other files than the coordinator."),
    "different-replicas": ("", "Ranks end with different parameters."),
    "diverged": ("optimizer", "The loss has risen far, or is not finite."),
    "dropped-samples": ("data", "Samples are cut or left out."),
    "emulation-differs": ("real.emulate", "The emulation does not follow a setting exactly."),
    "emulation-too-slow": ("real.emulate", "The machine fell behind, so the run has no valid time."),
    "estimated-time": ("", "The group clock has estimated a time."),
    "export-differs": ("", "An exported model needs other preprocessing or lacks a part."),
    "late-events": ("", "A fault, change or trace begins after the run's end, or a trace ends before it."),
    "left-out-runs": ("", "Runs are missing, unfinished or repeated."),
    "lost-peer": ("", "Two ranks lost their connection."),
    "lost-state": ("strategy", "State is reset by a crash."),
    "low-memory": ("", "The device or the machine may lack the memory."),
    "missing-results": ("", "Rows, reports or a figure could not be collected, or totals are estimated."),
    "missing-sites": ("data.sites", "Some sites were away at an evaluation."),
    "modelled-bytes": ("real.collectives", "Bytes on gloo or NCCL are modelled, not counted."),
    "no-baseline": ("", "Speed-ups lack a fitting run with one worker."),
    "no-effect": ("", "A setting has no effect."),
    "no-overlap": ("strategy.bucket_size", "This model's buckets do not overlap with its gradient."),
    "not-learning": ("optimizer", "The model is at chance level."),
    "out-of-time": ("max_time", "The run reached its time limit while it could not train."),
    "outdated-run": ("", "A run is of another version of psgdsim."),
    "personal-models": ("strategy.local_parameters", "Personal parameters are untrained, averaged or not scored."),
    "placement": ("hosts", "The machines differ from those that the scenario describes."),
    "privacy": ("strategy.privacy", "An exported model is not private, because its noise follows from the seed."),
    "proxied-ranks": ("hosts", "Ranks communicate through the coordinator."),
    "rare-evaluations": ("evaluate", "Evaluations are too rare to rank the runs, or to time a target."),
    "reduced-parallelism": ("", "Fewer cores or processes compute than the machine has."),
    "renamed-columns": ("", "A recorded value is stored under another name."),
    "same-experiment": ("", "Rows of a sweep are one experiment."),
    "replaced-setting": ("", "One setting or part replaces another."),
    "same-batches": ("data", "Several sites have the same data."),
    "script-mistake": ("script", "A script trains wrongly or wastefully without an error, or may hang."),
    "script-ranks": ("script", "A script's ranks are copied, unequal or unconnected."),
    "script-recording": ("script", "The recording changes, guesses or omits something."),
    "shared-variable": ("", "The user's code changes a variable that real ranks would not share."),
    "similar-names": ("topology", "Two names in a network differ only slightly."),
    "single-group": ("strategy.on_peer_loss", "Any loss takes all ranks out."),
    "skipped-faults": ("faults", "Some faults did not happen."),
    "stale-result": ("", "A result's files have changed or cannot be updated."),
    "suspect-model": ("model", "Another sign that the model is not computed as meant."),
    "suspect-target": ("target", "The target cannot be reached, or says little."),
    "training-flags": ("model", "Dropout or batch statistics may be in the wrong mode."),
    "uncertain-plan": ("", "A plan's small runs may not predict the large one."),
    "uncertain-time": ("", "Real times of this kind of run may differ much."),
    "undeclared-redundancy": ("strategy", "The number of samples in a step is guessed."),
    "unequal-weights": ("data", "A site counts by the samples that its sampler draws, not by its data."),
    "unfair-comparison": ("", "The compared runs are measured differently."),
    "unmerged-metric": ("evaluate.metrics", "A metric has no total, because sums from sites do not give it."),
    "unseen-classes": ("data", "Test samples have classes that training lacks."),
    "untuned-setting": ("", "A better learning rate or other value may not have been tried."),
    "unused-columns": ("data", "Columns or keys are not used."),
    "weak-compression": ("codec", "A codec for matrices compresses little of this model."),
    "weights-mismatch": ("model.weights", "Pretrained weights do not fit the data or the model."),
}

NOTE_CODES: Final = {
    "assumed-compute": ("compute", "How the compute time was found."),
    "assumed-large-model": ("timed_as", "How the large model is timed."),
    "assumed-samples": ("global_batch_size", "A script's samples per step are guessed."),
    "comparison-method": ("", "How the runs are ranked."),
    "data-guess": ("data", "What was guessed about the data."),
    "fixed-seed": ("seed", "A part keeps its own seed in all runs of a sweep."),
    "model-guess": ("model", "What was guessed or loaded for the model."),
    "plan-answer": ("", "What qualifies a plan's answer."),
    "plan-detail": ("", "How a plan has worked; only plan.txt has it."),
    "script-timing": ("script", "How a script is timed."),
    "spelling": ("", "How another spelling was read."),
    "stored-remark": ("", "A stored remark that has no code."),
    "sweep-not-run": ("sweep", "The scenario runs without its sweep."),
}

CODES: Final = WARNING_CODES | NOTE_CODES

STORED_CODES: Final = (
    *("batch-of-one", "batch-size-mismatch", "divided-island", "early-model", "feedback-twice", "frozen-state"),
    *("idle-clients", "loss-convention", "momentum-twice", "rounded-period", "scored-worker", "state-not-averaged"),
    *("changed-schedule", "constant-compute", "long-links", "slow-broadcast", "unscaled-compute"),
    *("assumed-codec-time", "plain-sends"),
    *("chat-template", "suspect-column", "suspect-data", "unread-files"),
)
"""The codes that only stored runs have; their reports still show these warnings, unless they are silenced."""
