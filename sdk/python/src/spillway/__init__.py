"""The Python client for Spillway. Pass a duration as seconds or a timedelta, and a time as an aware datetime."""

from ._api.sigv4 import Credentials, SigV4
from ._bodies.streams import AsyncReader
from ._bodies.uploads import UploadedObject
from ._consuming.consumer import AsyncConsumer, AsyncHandler, AsyncMiddleware, Consumer, Handler, Middleware
from ._consuming.health import Health
from ._consuming.priority import AsyncPriorityConsumer, PriorityConsumer, Source, SourceError
from ._handling.outcomes import DeadLetter, Postpone, Retry
from ._handling.received import Message
from ._handling.results import Result
from ._jobs.job_handles import AsyncJob, CancelResult, Job, RetryResult
from ._jobs.job_queues import AsyncJobQueue, AsyncWorker, JobQueue, Worker
from ._jobs.jobs import JobReference
from ._jobs.waiting import JobDeadLetter, JobResult, JobStatus
from ._reading.messages import AsyncLogReader, DroppedError, LogReader, RewoundError, aread, read
from ._sending.batches import Sent
from ._sending.delayed import DelayedMessage, EditResult
from ._sending.producer import AsyncProducer, Producer
from ._sending.sending import PresignedUpload
from ._triggers.events import InvalidEventError
from ._triggers.lambda_handler import LambdaHandler
from ._triggers.web import WebhookResponse
from ._triggers.webhook import Webhook
from .client import AsyncClient, Client
from .errors import (
    AuthError,
    BrokenPoolError,
    CertificateError,
    ConflictError,
    InvalidArgumentError,
    JobCancelledError,
    JobFailedError,
    JobRemovedError,
    JobUnknownError,
    NotFoundError,
    SpillwayError,
    TemporaryFolderError,
    ThrottledError,
    TooLargeError,
    UnavailableError,
    WaitTimeoutError,
    WrongDeploymentError,
)

__all__ = [
    "AsyncClient",
    "AsyncConsumer",
    "AsyncHandler",
    "AsyncJob",
    "AsyncJobQueue",
    "AsyncLogReader",
    "AsyncMiddleware",
    "AsyncPriorityConsumer",
    "AsyncProducer",
    "AsyncReader",
    "AsyncWorker",
    "AuthError",
    "BrokenPoolError",
    "CancelResult",
    "CertificateError",
    "Client",
    "ConflictError",
    "Consumer",
    "Credentials",
    "DeadLetter",
    "DelayedMessage",
    "DroppedError",
    "EditResult",
    "Handler",
    "Health",
    "InvalidArgumentError",
    "InvalidEventError",
    "Job",
    "JobCancelledError",
    "JobDeadLetter",
    "JobFailedError",
    "JobQueue",
    "JobReference",
    "JobRemovedError",
    "JobResult",
    "JobStatus",
    "JobUnknownError",
    "LambdaHandler",
    "LogReader",
    "Message",
    "Middleware",
    "NotFoundError",
    "Postpone",
    "PresignedUpload",
    "PriorityConsumer",
    "Producer",
    "Result",
    "Retry",
    "RetryResult",
    "RewoundError",
    "Sent",
    "SigV4",
    "Source",
    "SourceError",
    "SpillwayError",
    "TemporaryFolderError",
    "ThrottledError",
    "TooLargeError",
    "UnavailableError",
    "UploadedObject",
    "WaitTimeoutError",
    "Webhook",
    "WebhookResponse",
    "Worker",
    "WrongDeploymentError",
    "aread",
    "read",
]
