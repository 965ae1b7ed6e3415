"""Tells whose code asks for a random value or the time. Only the agent's own draws are always replayed."""

import os
import sys

from .. import runs, system
from ..lazy import Any
from ..patching import PACKAGES

AGENT, LIBRARY, PYTHON, HOOK = "agent", "library", "python", "hook"
_HELPER, _ID_MAKER = "helper", "id maker"

_HELPERS = (
    "random.", "secrets.", "email.utils.", "pydantic.", "arrow.", "pendulum.", "django.utils.crypto.",
    "django.utils.timezone.",
)  # fmt: skip
"""They draw on behalf of their caller."""
_ID_MAKERS = (
    "uuid.", "bson.objectid.", "cuid.", "cuid2.", "ksuid.", "nanoid.", "shortuuid.", "typeid.", "ulid.", "uuid6.",
    "uuid_extensions.", "uuid_utils.",
)  # fmt: skip
"""So do these, and their entropy becomes an id and not a key."""
_DEFAULT_CALLERS = ("django.db.models.", "peewee.", "sqlalchemy.sql.schema.", "tortoise.models.")
"""They call the functions that the agent has given as the defaults of its columns."""
_FILE_WRITERS = (
    "gzip.", "tarfile.", "zipfile.", "docx.", "fpdf.", "matplotlib.backends.", "odf.", "openpyxl.",
    "PIL.PdfImagePlugin.", "pptx.", "pyzipper.", "reportlab.", "xlsxwriter.",
)  # fmt: skip
"""They read the clock only to stamp a file. Any other library may sign a request with it, or time one out."""
_LAUNCHERS = frozenset(
    (
        "a2a", "coverage", "daphne", "debugpy", "django", "fastapi", "fastapi_cli", "flask", "google",
        "granian", "gunicorn", "hypercorn", "langgraph_api", "langgraph_cli", "opentelemetry", "pytest",
        "uvicorn", "waitress",
    )
)  # fmt: skip
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
_origins: "dict[str, str]" = {}
file_writers: "set[str]" = set()
"""The files of ``_FILE_WRITERS``, as far as ``of`` has met them."""
_installed: "list[set[str]]" = []


def of(frame: Any) -> "tuple[Any, str, bool]":
    """Returns the frame for which a frame draws, whose code that is, and whether it asks for an id."""
    is_id = False
    while frame is not None:
        origin = _origins.get(frame.f_code.co_filename) or _origin_of(frame)
        if origin is not _HELPER and origin is not _ID_MAKER:
            return frame, origin, is_id
        frame, is_id = frame.f_back, is_id or origin is _ID_MAKER
    return None, PYTHON, is_id


def of_value(frame: Any) -> "tuple[Any, str, bool]":
    """Like ``of``, for a draw that may not be recognizable in a call. A column's default is the agent's own."""
    frame, origin, is_id = of(frame)
    is_default = origin is LIBRARY and f"{frame.f_globals.get('__name__')}.".startswith(_DEFAULT_CALLERS)
    return frame, AGENT if is_default else origin, is_id


def _origin_of(frame: Any) -> str:
    file, module = frame.f_code.co_filename, f"{frame.f_globals.get('__name__')}."
    if file.startswith("<") and not file.startswith("<frozen"):  # a dataclass calls its default factories
        return _HELPER if frame.f_code.co_name == "__init__" else AGENT
    is_installed = "site-packages" in file or "dist-packages" in file
    if frame.f_globals.get("__package__") in PACKAGES:
        origin = HOOK
    elif not (is_installed or file.startswith((_STANDARD_LIBRARY, "<frozen"))):
        origin = AGENT
    elif module.startswith(_HELPERS + _ID_MAKERS):
        origin = _HELPER if module.startswith(_HELPERS) else _ID_MAKER
    elif is_installed:
        package = str(frame.f_globals.get("__package__") or module).partition(".")[0]
        origin = AGENT if package in _agents_packages() else LIBRARY
    else:
        origin = PYTHON
    if origin is not AGENT and module.startswith(_FILE_WRITERS):
        file_writers.add(file)
    if runs.current() or hasattr(sys.modules.get("__main__"), "__file__"):
        _origins[file] = origin
    else:  # the program that the command names has yet to begin
        _installed.clear()
    return origin


def _agents_packages() -> "set[str]":
    """Returns the installed packages that the command names: by ``-m``, as a script or as ``MODULE:APP``."""
    if not _installed:
        main: Any = sys.modules.get("__main__")
        names = [each.partition(":")[0] for each in sys.argv[1:] if ":" in each and "://" not in each]
        names.append(getattr(getattr(main, "__spec__", None), "name", ""))
        if os.path.basename(os.path.dirname(file := getattr(main, "__file__", None) or "")) == "bin":
            try:
                lines = system.read(file, 4096).decode(errors="replace").splitlines()
                names += [name for line in lines if line.startswith("from ") for name in line.split()[1:2]][-1:]
            except (FileNotFoundError, PermissionError):  # a passing error must not make the agent a library
                pass
        _installed.append(set() if runs.IS_COMMAND else {each.partition(".")[0] for each in names} - _LAUNCHERS)
    return _installed[0]
