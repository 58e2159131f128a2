"""The `Node` interface that a strategy's program uses, and the rules that both drivers share.

The public import path; the code is in `psgdsim.core.node`.
"""

from psgdsim.core.node import Job, Kernel, Message, Node
from psgdsim.core.views.protocol import View

__all__ = ["Job", "Kernel", "Message", "Node", "View"]
