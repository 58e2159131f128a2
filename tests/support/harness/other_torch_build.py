"""A `sitecustomize` that lets any PyTorch answer as another build does: `OTHER_BUILD` is `cuda` or `mps`.

The first has no GPU, and the second is a Mac's. Both have the store of PyTorch 2.6.
"""

import os
import sys
from importlib.machinery import PathFinder


def change(torch):
    class Store(torch.distributed.TCPStore):
        def __init__(self, *arguments, **named):
            if named.get("master_listen_fd") is not None and named.get("use_libuv", True):
                raise NotImplementedError("the libuv store takes no listening socket")
            super().__init__(*arguments, **named)

    device = torch.device(os.environ["OTHER_BUILD"])
    torch.distributed.TCPStore = Store
    torch._C._get_accelerator = torch._C._accelerator_getAccelerator = lambda: device
    torch._C._mps_is_available = lambda: device.type == "mps"


class AfterImport:
    def find_spec(self, name, path=None, target=None):
        if name != "torch":
            return None
        spec = PathFinder.find_spec(name)
        load = spec.loader.exec_module
        spec.loader.exec_module = lambda module: (load(module), change(module))
        return spec


sys.meta_path.insert(0, AfterImport())
