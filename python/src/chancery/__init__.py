"""The Chancery SDK: adds tokens to outgoing requests, and verifies them on incoming ones."""

from ._caller import Caller, Hold, caller
from ._client import Auth
from ._cluster import Cluster
from ._errors import ChanceryError, NotAllowed, Stopped, Throttled, TokenRefused, Unavailable
from ._guard import Guard
from ._refusals import Refused
from ._reuse import ReuseStats
from ._server import protect

__all__ = [
    "Auth",
    "Caller",
    "ChanceryError",
    "Cluster",
    "Guard",
    "Hold",
    "NotAllowed",
    "Refused",
    "ReuseStats",
    "Stopped",
    "Throttled",
    "TokenRefused",
    "Unavailable",
    "caller",
    "protect",
]
