"""The settings of a job queue, and the requests that open or create it."""

from .._api.base import BaseClient, route
from ..errors import AuthError, NotFoundError
from ..types import Json, SubscriptionConfig, TopicConfig

PARTS = {"topic": TopicConfig.__annotations__, "subscription": SubscriptionConfig.__annotations__}


class JobQueueSettings(TopicConfig, SubscriptionConfig):
    """The settings of the jobs' topic, and of the subscription of its workers."""


async def open_job_queue(client: BaseClient, name: str, settings: Json) -> Json:
    """Opens a queue, which any of its users may do. Creates it if it is missing, and updates it if the server asks."""
    path, config = f"{route(name)}/job-queue", split_settings(settings)
    try:
        opened = await client._call("POST", f"{path}/open", config)
    except NotFoundError as error:
        if error.code != "topic_not_found":
            raise
    else:
        if opened.get("needs_update"):
            try:
                return await client._call("PUT", path, config)
            except AuthError:
                if difference := opened.get("difference"):
                    client._warn(difference)
        return opened
    try:
        return await client._call("PUT", path, config)
    except AuthError as error:
        advice = "an administrator must create it, or declare it in the configuration file or stack"
        error.args[0]["message"] = f"the job queue {name!r} does not exist: {advice} ({error.args[0]['message']})"
        raise


def split_settings(settings: Json) -> Json:
    config: Json = {}
    for name, value in settings.items():
        part = next((part for part, names in PARTS.items() if name in names), None)
        if not part:
            raise TypeError(f"job_queue has no setting {name!r}: it takes those of a topic and of a subscription")
        config.setdefault(part, {})[name] = value
    return config
