"""Text from elsewhere cannot control the terminal, even if a command forgets to escape it."""

from __future__ import annotations

from raftctl.config.settings import ColorChoice, Flags, Settings
from raftctl.output.render import Output
from raftctl.output.tables import Tone


def test_a_line_keeps_only_its_own_colours(capsys):
    output = Output(Settings(Flags(color=ColorChoice.ALWAYS)))
    line = output.line("member", Tone.BAD) + " \x1b[2J\x1b[8m\r\u202e"
    output.show("kind", {}, [line])
    output.say(line)
    assert {*capsys.readouterr()} == {"\x1b[31mmember\x1b[0m \\x1b[2J\\x1b[8m\\x0d\\u202e\n"}
