"""A TCP proxy before a member, with which a test gives one client an outage of its own."""

import contextlib
import enum
import socket
import threading

from members import free_ports

_PAGE = b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 7\r\n\r\n<html/>"


class Mode(enum.Enum):
    OPEN = enum.auto()
    #: Requests reach the member, but its responses are lost.
    MUTE = enum.auto()
    #: Connections are refused.
    DOWN = enum.auto()
    #: Each request gets an error page, as from a balancer that has lost its route.
    PAGE = enum.auto()


class Relay:
    """A proxy that works for any protocol. It begins in the mode ``DOWN``."""

    def __init__(self, member):
        host, _, port = member.rpartition(":")
        self._member = host, int(port)
        self._address = "127.0.0.1", free_ports(1)[0]
        self._mode = Mode.DOWN
        self._lock = threading.Lock()
        #: The listener, and the connections.
        self._sockets = []
        self.endpoint = "{}:{}".format(*self._address)
        self.has_heard = False

    def switch(self, mode):
        """Changes the mode. Only ``MUTE`` keeps the connections, which may lose bytes in it."""
        with self._lock:
            if mode is not Mode.MUTE:
                self._disconnect()
            if mode not in (Mode.MUTE, Mode.DOWN):
                self._listen()
            self._mode = mode

    def close(self):
        self.switch(Mode.DOWN)

    def _disconnect(self):
        while self._sockets:
            with self._sockets.pop() as opened:
                _shut_down(opened)

    def _listen(self):
        listener = socket.create_server(self._address)
        self._sockets.append(listener)
        threading.Thread(target=self._accept, args=(listener,)).start()

    def _accept(self, listener):
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                with self._lock:
                    if listener not in self._sockets:
                        return client.close()
                    self._connect(client)

    def _connect(self, client):
        self._sockets.append(client)
        member = socket.create_connection(self._member)
        self._sockets.append(member)
        threading.Thread(target=self._forward_requests, args=(client, member)).start()
        threading.Thread(target=self._forward_responses, args=(member, client)).start()

    def _forward_requests(self, client, member):
        with contextlib.suppress(OSError):
            while data := client.recv(65536):
                self.has_heard = True
                if self._mode is Mode.PAGE:
                    client.sendall(_PAGE)
                    break
                member.sendall(data)
        _shut_down(member)

    def _forward_responses(self, member, client):
        with contextlib.suppress(OSError):
            while data := member.recv(65536):
                if self._mode is not Mode.MUTE:
                    client.sendall(data)
        _shut_down(client)


def _shut_down(opened):
    with contextlib.suppress(OSError):
        opened.shutdown(socket.SHUT_RDWR)
