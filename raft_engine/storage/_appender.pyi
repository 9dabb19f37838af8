"""The interface of `_appender.c`, which only the compiled build has."""

class Appender:
    def __init__(self, event: int, /) -> None:
        """`event`: a non-blocking eventfd, which becomes readable when a write is durable."""

    def begin(self, descriptor: int, offset: int, data: bytes, seal: bytes, quiet: bool, /) -> None:
        """Have `data` written and synced, and then `seal` written after it. `quiet`: the event is
        signalled only if `finish` has been called too early.
        """

    def finish(self) -> bool:
        """Return True, once, when the data is durable. The next write may begin then."""

    def took_ms(self) -> float:
        """Return how long it took to write and sync the data that `finish` has just reported."""

    def serve(self) -> tuple[str, int] | None:
        """Perform writes in this thread until `interrupt`, or until one fails: then return the step
        (append, sync or seal) and its errno.
        """

    def interrupt(self) -> None:
        """Have one call of `serve` return, after the write that was begun before."""
