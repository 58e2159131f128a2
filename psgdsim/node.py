"""The `Node` interface that a strategy's program uses, and the rules that both drivers share.

The public import path; the code is in `psgdsim.core.node`.
"""

from psgdsim.core.node import ANY, Collective, Job, Kernel, Message, Node, Take, check_together, snapshot
from psgdsim.core.views.protocol import View

__all__ = ["ANY", "Collective", "Job", "Kernel", "Message", "Node", "Take", "View", "check_together", "snapshot"]
