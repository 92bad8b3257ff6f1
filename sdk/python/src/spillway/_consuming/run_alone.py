"""How a consumer's message waits until a crash would affect no other."""

import time
from collections.abc import Callable
from functools import partial

from .._handling.deliveries import Delivery
from .._handling.isolation import isolation, wait_a_tick
from .._runtime import start_or_call, wait_blocking, wait_in_loop
from .claims import EXCUSE_INTERVAL, Claims


async def wait_until_alone(
    delivery: Delivery, claims: Claims, may_start: Callable[[Delivery], bool], warn: Callable[[str], None]
) -> bool:
    """Returns False if the message must not start any more. Its claim is extended meanwhile."""
    excuse_at, is_alone = time.monotonic() + EXCUSE_INTERVAL, False
    while True:
        is_alone = is_alone or isolation.try_start(delivery, warn)
        # A crash during the wait must not use up its last attempt, but one after its start must.
        excused = not is_alone and time.monotonic() >= excuse_at
        if delivery.excused is not excused:
            sending = start_or_call(partial(claims.set_excuse, [delivery], excused=excused))
            await (wait_in_loop if delivery.task else wait_blocking)(sending, None)
        if is_alone and delivery.excused is False:
            return True
        await wait_a_tick(in_loop=delivery.task is not None)
        if not isolation.has_turn(delivery) or not may_start(delivery):
            return False
