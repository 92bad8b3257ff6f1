"""Lengthens the SDK's own time limits, so that none expires because the machine is busy.

A test of such a limit shortens it again, or injects a clock.
"""

from collections.abc import Callable
from pkgutil import resolve_name

from spillway._http.exchanges import Request

HANG = 60  # the seconds after which a test gives up waiting
NEVER = 2 * HANG  # a test that waits for this limit to expire fails as a hang
MIN_REQUEST_TIMEOUT = NEVER
LIMITS = {
    "spillway._consuming.claim_size": {"MAX_HORIZON": 600},  # or a consumer would give back the messages that wait
    "spillway._consuming.supervisor": {"CANCEL_GRACE": NEVER, "STOP_TIMEOUT": NEVER},
    "spillway._handling.progress": {"REPORT_TIMEOUT": NEVER},
    "spillway._http.exchanges": {"MAX_CONNECT_TIMEOUT": NEVER},
    "spillway._jobs.waiter": {"LAST_CHECK_TIMEOUT": NEVER},
    "spillway._triggers.webhook": {"CANCEL_GRACE": NEVER, "STOP_TIMEOUT": NEVER},
}


def lengthen_limits(replace: Callable[[object, str, object], object] = setattr) -> None:
    """By default, it applies until the process ends."""
    split_url = Request.split_url

    def lengthen_timeout(request: Request) -> object:  # the SDK splits each request's URL just before it sends it
        request.timeout = max(request.timeout, MIN_REQUEST_TIMEOUT)
        return split_url(request)

    replace(Request, "split_url", lengthen_timeout)
    for module, limits in LIMITS.items():
        for name, seconds in limits.items():
            replace(resolve_name(module), name, seconds)
