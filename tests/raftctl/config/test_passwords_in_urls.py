"""A password that was typed into a URL appears in no message."""

import pytest

from raftctl.errors import without_passwords


@pytest.mark.parametrize("password", ["hunter2", "hun@ter2", "hun/ter2", "h@un/te#r2", "12@hunter2", "12:hunter2"])
def test_the_error_for_an_endpoint_hides_the_whole_login(raftctl, password):
    error = raftctl("status -e", f"https://ann:{password}@db1:9101", code=2).err
    assert "https://…@db1:9101" in error
    assert "r2" not in error


@pytest.mark.parametrize(
    "text",
    [
        "http://db1:9101/v1/kv/ann@example.com",
        "http://db1/v1/kv/ann@example.com",
        "http://[::1]:9101/v1/kv/ann@example.com",
        "http://db1:9101 refuses ann@example.com",
    ],
)
def test_an_at_sign_outside_a_login_stays(text):
    assert without_passwords(text) == text


def test_the_other_urls_of_a_list_stay():
    assert without_passwords("http://a:1,http://b,http://ann:x@c") == "http://a:1,http://b,http://…@c"
