"""Images as data sets: MNIST, Fashion-MNIST, CIFAR-10 and the user's own files.

`mnist` and `cifar` read the published files; `images` detects the layout of the user's files, and leaves LEAF's JSON
to `leaf_images`. Each loader builds a `Dataset`, which `psgdsim.data.preprocessing` standardizes and augments.

Read `mnist` first.
"""
