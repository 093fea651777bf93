"""TLS settings and credentials, which all endpoints of a cluster share."""

import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NoReturn
lazy import ssl

from .._runtime import Unsent

File = str | os.PathLike[str]
#: A user, a password and a token.
type _Arguments = tuple[str | None, str | None, str | None]

#: OpenSSL's reasons if the member answers a handshake in clear text. They depend on its version.
NO_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")

#: OpenSSL's reasons for a refused handshake. They prove that the member has read no request.
_REFUSALS = re.compile(
    "CERTIFICATE|UNKNOWN_CA|HANDSHAKE_FAILURE|DECRYPT_ERROR|ACCESS_DENIED|PROTOCOL_VERSION"
)


class Tls:
    """Certificate files. If they have changed, the next connection reads them again."""

    def __init__(
        self, cacert: File | None, cert: File | None, key: File | None, crl: File | None
    ) -> None:
        if (cert is None) != (key is None):
            raise ValueError("only one of cert and key is set; set both")
        self._files = [os.path.abspath(it) if it else None for it in (cacert, cert, key, crl)]
        self._loaded: tuple[object, ssl.SSLContext] | None = None
        self.context()

    def __getstate__(self) -> dict[str, object]:
        # A copy reads the files at its first call, because an error while a process pool
        # unpickles a task would break the pool.
        return {"_files": self._files, "_loaded": None}

    @staticmethod
    def configured(
        certs: File | None, cacert: File | None, cert: File | None, key: File | None
    ) -> Tls | None:
        """Returns the settings in the arguments or, without arguments, in the environment."""
        if not (certs or cacert or cert or key):
            certs = variable("CLIENT_CERTS")
            if not certs:
                cacert, cert, key = variable("CACERT"), variable("CERT"), variable("KEY")
        if certs:
            return Tls(
                cacert or os.path.join(certs, "ca.crt"),
                cert or os.path.join(certs, "client.crt"),
                key or os.path.join(certs, "client.key"),
                None if cacert else os.path.join(certs, "crl.pem"),
            )
        return Tls(cacert, cert, key, None) if cacert or cert or key else None

    def context(self) -> ssl.SSLContext:
        """Returns the settings in the latest files."""
        try:
            version = self._version()
            if self._loaded is None or self._loaded[0] != version:
                self._loaded = version, self._load()
        except (OSError, ValueError) as error:
            # During a renewal, the key may not match the certificate yet, so the old files stay.
            if self._loaded is None:
                names = ", ".join(filter(None, self._files))
                raise ValueError(f"cannot load {names}: {error}") from error
        return self._loaded[1]

    def _version(self) -> object:
        files = [os.stat(file) for file in self._files if file]
        stamps = [(file.st_ino, file.st_ctime_ns, file.st_size) for file in files]

        # gevent may replace the class after a fork, and an earlier context then fails.
        return ssl.SSLContext, stamps

    def _load(self) -> ssl.SSLContext:
        cacert, cert, key, crl = self._files
        context = ssl.create_default_context(cafile=cacert)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.hostname_checks_common_name = False
        # The members accept what the strict checks refuse, such as a CA without a key usage.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.set_alpn_protocols(["http/1.1"])
        if cert:
            context.load_cert_chain(cert, key, password=_reject_encrypted_key)
        if crl:
            context.load_verify_locations(crl)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
        return context


@dataclass
class Login:
    """A user and its latest token. Without a user, the token is fixed."""

    user: str | None
    password: str | None = field(repr=False)
    token: str | None = field(repr=False)
    #: The program's own arguments, if the environment has completed them.
    arguments: _Arguments | None = field(default=None, repr=False)
    #: The reason why a copy has no credentials, which its first call reports.
    problem: str | None = None

    def __reduce__(self) -> tuple[Callable[..., Login], _Arguments]:
        # A pickle may end in a file or a cache, which must not get a secret of the environment.
        if self.arguments is not None:
            return _complete_again, self.arguments

        # A copy logs in by itself.
        return Login, (self.user, self.password, self.token if self.user is None else None)

    @staticmethod
    def configured(user: str | None, password: str | None, token: str | None) -> Login:
        """Completes the arguments from the environment."""
        arguments = user, password, token
        if user is None and token is None:
            user, token = variable("USER"), variable("AUTH_JWT_TOKEN")
            if user and ":" in user and password is None and not variable("PASSWORD"):
                user, password = user.split(":", 1)
        if password is None and token is None:
            password = variable("PASSWORD")
        is_completed = (user, password, token) != arguments

        if (user is None) != (password is None):
            raise ValueError("only one of user and password is set; set both")
        if token is not None:
            if user is not None:
                raise ValueError("a token replaces a user and a password; set only one of them")
            token = token.strip()
            # The token becomes part of a header.
            if not (token.isascii() and token.isprintable()):
                raise ValueError("the token contains an invalid character; copy it again")
        return Login(user, password, token, arguments if is_completed else None)


def _complete_again(user: str | None, password: str | None, token: str | None) -> Login:
    """Completes the arguments of a pickle from the environment of the process that loads it."""
    try:
        login = Login.configured(user, password, token)
    except ValueError as error:
        # An error while a process pool unpickles a task would break the pool.
        problem = f"a pickle takes its credentials from this process's environment, where {error}"
        login = Login(None, None, None, problem=problem)

    login.arguments = user, password, token
    return login


def refusal_in(error: BaseException) -> ssl.SSLError | None:
    """Returns the cause that shows that either side refused the other's certificate or protocol."""
    cause: BaseException | None = error
    while cause is not None:
        reason = str(getattr(cause, "reason", ""))
        # A damaged response has the same reasons as clear text, but its request may have applied.
        lacks_tls = reason in NO_TLS and isinstance(error, Unsent)
        if (lacks_tls or _REFUSALS.search(reason)) and isinstance(cause, ssl.SSLError):
            return cause
        cause = cause.__cause__
    return None


def _reject_encrypted_key() -> NoReturn:
    raise ValueError("the private key is encrypted; provide it without a passphrase")


def variable(name: str) -> str | None:
    """Returns a setting from the environment, unless it is unset or empty."""
    return os.environ.get(f"QUORATE_{name}") or os.environ.get(f"ETCDCTL_{name}") or None
