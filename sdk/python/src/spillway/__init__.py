"""The Python client for Spillway. Pass a duration as seconds or a timedelta, and a time as an aware datetime."""

from .batches import Sent
from .client import AsyncClient, Client
from .consumer import AsyncConsumer, AsyncHandler, AsyncMiddleware, Consumer, Handler, Middleware
from .delayed import DelayedMessage, EditResult
from .errors import (
    AuthError,
    CertificateError,
    ConflictError,
    InvalidArgumentError,
    JobCancelledError,
    JobFailedError,
    JobUnknownError,
    NotFoundError,
    SpillwayError,
    ThrottledError,
    TooLargeError,
    UnavailableError,
    WaitTimeoutError,
    WrongDeploymentError,
)
from .events import InvalidEventError
from .health import Health
from .job_handles import AsyncJob, CancelResult, Job, RetryResult
from .job_queues import AsyncJobQueue, AsyncWorker, JobQueue, Worker
from .jobs import JobReference
from .lambda_handler import LambdaHandler
from .messages import AsyncLogReader, DroppedError, LogReader, RewoundError, aread, read
from .outcomes import DeadLetter, Postpone, Retry
from .priority import AsyncPriorityConsumer, PriorityConsumer, Source, SourceError
from .producer import AsyncProducer, Producer
from .received import Message
from .results import Result
from .sending import PresignedUpload
from .sigv4 import Credentials, SigV4
from .streams import AsyncReader
from .uploads import UploadedObject
from .waiting import JobResult, JobStatus
from .web import WebhookResponse
from .webhook import Webhook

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
    "JobFailedError",
    "JobQueue",
    "JobReference",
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
