"""The copying of a dictionary or a queue, as for another process.

A copy has the settings of the original, and connections of its own, which its ``close`` ends.
"""

import copy
from typing import Any, NoReturn

#: The attributes that come from the cluster, and the type argument, which need not be picklable.
_OMITTED = ("_client", "_runtime", "__orig_class__")


def state_of(handle: object, **settings: object) -> dict[str, Any]:
    """Returns the attributes of a handle. ``settings`` replace those that hold connections."""
    kept = {name: value for name, value in vars(handle).items() if name not in _OMITTED}
    return kept | settings


def restore(handle: Any, state: dict[str, Any]) -> None:
    """Sets the attributes of a copy. The caller must rebuild those that were replaced."""
    vars(handle).update(state)

    # Handles that were pickled together share one cluster, which the first `close` would end.
    handle._cluster = copy.copy(handle._cluster)
    handle._is_owner = True
    handle._client = handle._cluster._client
    handle._runtime = handle._cluster._runtime


def refuse_copy(function: str) -> NoReturn:
    """Refuses to copy a dictionary, whose caller expects data that it can change freely."""
    raise TypeError(
        f"{function} cannot copy a DistDict, because a change of that copy would change the "
        "cluster too; use d.copy(), which returns a dict, or share the DistDict itself"
    )
