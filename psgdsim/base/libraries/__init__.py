"""Checks of optional libraries.

Before a feature imports a library, `extras` or `torch_versions` checks the installed release, and words the advice
on installation. `torch_store` opens PyTorch's rendezvous store. Read `extras` first.
"""
