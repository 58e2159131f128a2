"""The wire format: payloads are serialised to frames, identically in both modes.

A frame consists of a 64-byte header (`frame`), a spec that describes the payload's tree, and the raw little-endian
buffers of the leaves in C order (`layout`). A frame's size depends only on the tree structure, strings, shapes and
dtypes, so `nbytes` needs no array values. To send, `pack` takes spec and buffers from `encode` and
adds the header. To receive, `parse_header` and `unpack` check the frame, and `decode` rebuilds the payload. Read
`frame` first.
"""

from psgdsim.core.wire.encode import nbytes as nbytes
from psgdsim.core.wire.encode import tensor_nbytes as tensor_nbytes
from psgdsim.core.wire.frame import GROUP as GROUP
from psgdsim.core.wire.frame import HEARTBEAT as HEARTBEAT
from psgdsim.core.wire.frame import MESSAGE as MESSAGE
from psgdsim.core.wire.frame import FrameHeader as FrameHeader
from psgdsim.core.wire.frame import check_tag as check_tag
from psgdsim.core.wire.frame import pack as pack
from psgdsim.core.wire.frame import pack_parts as pack_parts
from psgdsim.core.wire.frame import parse_header as parse_header
from psgdsim.core.wire.frame import unpack as unpack
from psgdsim.core.wire.frame import unpack_frame as unpack_frame
from psgdsim.core.wire.frame import unpack_parts as unpack_parts
from psgdsim.core.wire.layout import HEADER_NBYTES as HEADER_NBYTES
from psgdsim.core.wire.layout import MAX_TAG_BYTES as MAX_TAG_BYTES
from psgdsim.core.wire.layout import VERSION as VERSION
