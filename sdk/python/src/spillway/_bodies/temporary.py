"""Folders for the temporary copies of bodies, and the removal of those that killed workers have left.

Beside each folder is a lock file, which its owner holds from before the folder exists until it is removed. The system
frees the lock when the owner dies, so a free lock proves that, also between containers, where process IDs prove
nothing. The Go SDK and the command line use the same files.
"""

import math
import os
import shutil
import stat
import sys
import tempfile
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

PREFIX, LOCK_SUFFIX = "spillway-body-", ".lock"
SWEEP_INTERVAL = 60
LOCKING_TIME = 3600  # more than an owner needs to lock the file that it has created

if sys.platform == "win32":

    def hold(descriptor: int) -> None:
        """Does nothing, because Windows refuses to remove a file for as long as it is open."""

    def require_abandoned(lock: Path) -> None:
        lock.unlink()

else:
    import fcntl

    def hold(descriptor: int) -> None:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def require_abandoned(lock: Path) -> None:
        """Raises OSError unless the lock file is this user's, and nobody holds it."""
        if lock.lstat().st_uid != os.geteuid():
            raise PermissionError
        with open(os.open(lock, os.O_RDWR | os.O_NOFOLLOW), "r+b") as file:
            hold(file.fileno())


def chosen_folder() -> str | None:
    """If TMPDIR is unusable, `tempfile` by itself would silently choose another folder, such as the current one."""
    return tempfile.tempdir or os.environ.get("TMPDIR") or None


class TemporaryFolders:
    def __init__(self) -> None:
        self._swept_at = -math.inf

    def create(
        self, owner: object, on_removed: Callable[[], object] = lambda: None
    ) -> tuple[Path, Callable[[], object]]:
        """Returns a private folder, and a function that removes it. It is also removed when `owner` is gone."""
        if time.monotonic() - self._swept_at >= SWEEP_INTERVAL:
            self._swept_at = time.monotonic()
            sweep(Path(chosen_folder() or tempfile.gettempdir()))
        descriptor, name = tempfile.mkstemp(LOCK_SUFFIX, PREFIX, chosen_folder())
        lock, process = Path(name), os.getpid()
        with suppress(OSError):  # if the file system has no locks, a sweep cannot get one either
            hold(descriptor)

        def remove() -> None:
            os.close(descriptor)
            if os.getpid() == process:  # a forked process leaves the folder to its parent
                remove_body(lock)
            on_removed()

        finalizer = weakref.finalize(owner, remove)
        try:
            lock.with_suffix("").mkdir(0o700)
        except OSError:
            finalizer()
            raise
        return lock.with_suffix(""), finalizer


def sweep(parent: Path) -> None:
    """Ignores errors: what it cannot examine may be in use, and what it cannot remove is no reason to fail a job."""
    for lock in parent.glob(f"{PREFIX}*{LOCK_SUFFIX}"):
        with suppress(OSError):
            info = lock.lstat()
            was_locked = lock.with_suffix("").exists() or time.time() - info.st_mtime >= LOCKING_TIME
            if stat.S_ISREG(info.st_mode) and was_locked:
                require_abandoned(lock)
                remove_body(lock)


def remove_body(lock: Path) -> None:
    body = lock.with_suffix("")
    shutil.rmtree(body, ignore_errors=True)
    with suppress(OSError):
        body.unlink(missing_ok=True)  # the Go SDK has a file there
        lock.unlink()


temporary_folders = TemporaryFolders()
