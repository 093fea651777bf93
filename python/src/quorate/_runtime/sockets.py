"""The connections of the blocking runtime. With gevent's patches, they block only a greenlet."""

import contextlib
import socket
import threading
from _socket import socket as SystemSocket

from .. import _fork
from . import Address, Request
from .connect import Target, resolve
from .pool import is_readable

#: The size of one read.
_READ_BYTES = 64 * 1024


class Network:
    """The system's resolver and sockets."""

    async def look_up(self, address: Address, seconds: float) -> list[Target]:
        # The resolver has its own timeouts, and nothing can interrupt it.
        return resolve(address)

    async def connect(self, address: Address, target: Target, seconds: float) -> Connection:
        process = _fork.current()
        context = address.tls() if address.tls else None
        opened = target.new_socket()
        try:
            opened.settimeout(seconds)
            opened.connect(target.address)
            if context is not None:
                opened = context.wrap_socket(
                    opened, server_hostname=address.certified_name, do_handshake_on_connect=False
                )
                opened.do_handshake()

            # A greenlet survives a fork, so the parent may be connecting the same socket.
            if not process.is_current():
                raise OSError("the process was forked")
        except BaseException:
            opened.close()
            raise
        return Connection(opened)


class Connection:
    """A socket. Each read has the whole timeout of its request."""

    def __init__(self, opened: socket.socket) -> None:
        self._socket = opened
        self._is_broken = False
        self._is_inherited = False
        #: The class of all sockets at the time. gevent may replace it later, as under gunicorn.
        self._kind = socket.socket
        #: The only thread that may use the socket, because gevent binds it to that thread's loop.
        self._thread = None if isinstance(opened, SystemSocket) else threading.get_native_id()
        _fork.follow(self)

    def after_fork(self) -> None:
        """Leaves the connection to the parent. Closing a copy of a socket sends nothing.

        A busy connection is closed too, because a greenlet survives a fork, and would keep reading.
        """
        self._is_broken = self._is_inherited = True
        with contextlib.suppress(OSError):
            self._socket.close()

    async def send(self, data: bytes, request: Request) -> None:
        # A new timeout costs a system call, and most requests have the same one.
        if self._socket.gettimeout() != request.seconds:
            self._socket.settimeout(request.seconds)

        try:
            self._socket.sendall(data)
        except TimeoutError:
            raise
        except OSError:
            # A member may refuse a large request or a certificate before it has read everything.
            # The next read returns its reason, or fails too.
            self._is_broken = True

    async def receive(self) -> bytes:
        try:
            return self._socket.recv(_READ_BYTES)
        except ValueError:
            # A greenlet that was reading a TLS socket gets this error, which no caller would retry.
            if self._is_inherited:
                raise OSError("the process was forked") from None
            raise

    def is_usable(self) -> bool:
        if self._kind is not socket.socket:
            return False
        if self._thread is not None and self._thread != threading.get_native_id():
            return False
        return not self._is_broken and not is_readable(self._socket.fileno())

    def interrupt(self) -> None:
        # The method of a TLS socket would also discard the state that the reading thread uses.
        with contextlib.suppress(OSError):
            self._kind.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        self._socket.close()
