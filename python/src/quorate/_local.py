"""Objects that cannot leave their process."""

from typing import NoReturn


class Local:
    """An object whose threads or tasks a copy would lack."""

    def __reduce__(self) -> NoReturn:
        name = type(self).__name__
        raise TypeError(
            f"this {name} belongs to its process, so it cannot be pickled or copied; pass the "
            f"Cluster or the DistDict, and create another {name} in the other process"
        )
