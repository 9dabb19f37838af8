"""Values that no option accepts, and command lines that have them."""

from __future__ import annotations

from tests.raftctl.declared import is_number, option_name, parameters

SECRET = "s3cret-Wq7"
WRONG = [
    *("", " ", "-", "=", ",", "0", "-1", "1.000", "1,5", "1e999", "nan", "inf", "9" * 40, "\u2212" + "5"),
    *(
        "true",
        "null",
        "[]",
        "{}",
        "{0}",
        "%s",
        "5 parsecs",
        "yaml",
        "a=b",
        "a\tb",
        "a\nb",
        "\x1b[2J",
        "\u201cdemo\u201d",
        "\u00a0",
    ),
    *(
        "\udcff",
        "\ufeff",
        "\u2603",
        "\u202e",
        "x" * 5000,
        "~nobody-of-this-name/x",
        "$NO_SUCH_PLACE/x",
        "/dev/null/x",
        "/",
        "..",
    ),
    *(
        "http://",
        "http://[::1",
        "http://h:99999",
        "http://h\u00f6st:1",
        f"http://me:{SECRET}@127.0.0.1:1",
        "ftp://h",
        "127.0.0.1:",
    ),
]
"""Values that are wrong for most settings. A setting for which one is right takes it."""
NEEDED = {
    "upto": "1",
    "member": "4=127.0.0.1:9204,http://127.0.0.1:9104",
    "new": "4=127.0.0.1:9204,http://127.0.0.1:9104",
    "setting": "enable_elect=on",
    "shell": "bash",
}
"""What a command cannot be without, where it is neither a number nor any word."""


def line_of(path):
    """Return a command with what it cannot be without, and the name of each such parameter."""
    needed = [one for one in parameters(path) if one.required or (path.endswith("purge-log") and one.name == "upto")]
    return {one.name: [*option_name(one), "1" if is_number(one) else NEEDED.get(one.name, "word")] for one in needed}
