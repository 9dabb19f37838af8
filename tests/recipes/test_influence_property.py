"""Generated commands behave alike for all values of an attribute that is proved harmless: recipes/definition/influence."""

from __future__ import annotations

import hashlib
import random
import re
import textwrap

import pytest

from tests.recipes.judged import has_equal_outcomes, is_harmless, machine

# A grammar, with " ¦ " between the choices. N is a number, S a text, L a list, C a condition, and DO a statement.
COMMON = {
    "N": "x ¦ x ¦ t ¦ t ¦ 0 ¦ 1 ¦ -1 ¦ e.at ¦ self.other ¦ self.limit ¦ plain ¦ (N + N) ¦ (N // N) ¦ max(N, N) ¦ (N or N)"
    " ¦ (N if C else N) ¦ self.price(N) ¦ sum(L) ¦ Event(N).at ¦ Budget(N).left ¦ self.table[S] ¦ round(N / 2)"
    " ¦ (+N) ¦ max(*L) ¦ Level.HIGH ¦ (N + Debit.ONE) ¦ divmod(N, N)[0] ¦ Base.price(self, N) ¦ sum(map(checked, L))",
    "S": "s ¦ s ¦ s ¦ k ¦ 'a' ¦ e.name ¦ str(N) ¦ S.lower() ¦ S.zfill(2) ¦ sha256(S.encode()).hexdigest()",
    "L": "xs ¦ u ¦ [] ¦ [N] ¦ self.numbers ¦ L[N:] ¦ [*L, N] ¦ [N for t in L if C] ¦ list(N for t in L)"
    " ¦ sorted(L, key=lambda t: N) ¦ list(filter(None, L))",
    "C": "x ¦ self.own ¦ self.own ¦ N > N ¦ N < N <= N ¦ N in L ¦ (not C) ¦ (C and C) ¦ (C or C) ¦ any(C for t in L)",
    "DO": "t = N ¦ k = S ¦ u = L ¦ u.append(N) ¦ self.other += N ¦ self.numbers = L ¦ return ¦ return N ¦ assert C",
}
SIZED = "len(self.own) > N ¦ len(self.own) > 1 ¦ len(self.own) < 1 ¦ len(self.own) != 1 ¦ 0 <= len(self.own)"
NUMBER = {"N": "self.own", "C": "self.own is None ¦ self.own > 0", "DO": "self.own = N ¦ self.own += N"}
SEQUENCE = {
    "N": "len(self.own) ¦ self.own[0] ¦ self.own[1] ¦ self.own.pop() ¦ min(self.own) ¦ self.own.count(N)",
    "L": "self.own ¦ list(self.own)",
    "C": f"{SIZED} ¦ x in self.own ¦ t not in self.own ¦ self.own.count(x)",
    "DO": "self.own.append(N) ¦ self.own.append(t) ¦ self.own.pop() ¦ del self.own[0] ¦ self.own.remove(x) ¦ self.own.remove(t)"
    " ¦ self.own.clear() ¦ self.own = L ¦ self.own += L[:2] ¦ self.own[0] = N ¦ del self.own[:N] ¦ self.own.sort()"
    " ¦ self.own.pop(self.own.index(x)) ¦ t = self.own.index(x) ¦ del self.own[t]",
}
SET = SEQUENCE | {
    "DO": "self.own.add(N) ¦ self.own.discard(N) ¦ self.own.remove(x) ¦ self.own.pop() ¦ self.own -= set(L)"
    " ¦ self.own = self.own.union(map(checked, L)) ¦ self.own = self.own.intersection(map(checked, L))"
}
MAPPING = {
    "N": "len(self.own) ¦ self.own[S] ¦ self.own.get(S, N) ¦ self.own.get(S) ¦ self.own.pop(S, 0)",
    "S": "s ¦ s ¦ k ¦ min(self.own) ¦ next(iter(self.own)) ¦ plain",
    "L": "list(self.own.values()) ¦ [N for k in self.own]",
    "C": f"{SIZED} ¦ S in self.own ¦ s in self.own ¦ S not in self.own",
    "DO": "self.own[S] = N ¦ self.own[S] += N ¦ del self.own[S] ¦ self.own.setdefault(S, N) ¦ self.own.popitem() ¦ N"
    " ¦ self.own.update(self.table) ¦ self.own = self.table ¦ self.own = {k: N for k, t in self.own.items() if C}",
}
NESTED = {
    "L": "self.own[S] ¦ self.own.get(S, L) ¦ self.own.setdefault(S, L)",
    "C": MAPPING["C"],
    "DO": "self.own[S] = L ¦ L.append(N) ¦ L.clear() ¦ L.pop() ¦ self.own.pop(S, None)",
}
BY_DECLARATION = {
    **dict.fromkeys(("int", "float", "int | None"), NUMBER),
    **dict.fromkeys(("list[int]", "deque[int]"), SEQUENCE),
    **dict.fromkeys(("dict[str, int]", "Counter[str]"), MAPPING),
    "set[int]": SET,
    "dict[str, list[int]]": NESTED,
}
COMPOUND = [
    "if C:\nBLOCK",
    "if C:\nBLOCK",
    "if C:\nBLOCK\nelse:\nBLOCK",
    "for t in L[:3]:\nBLOCK",
    "for t in (0, 1):\n if C: break\nBLOCK",
    "for k in self.own:\nBLOCK",
    "try:\nBLOCK\nexcept Exception:\nBLOCK",
    "try:\nBLOCK\nfinally:\n self.other += 1",
]
SYMBOL = re.compile(r"\b(N|S|L|C|DO|BLOCK)\b")


def expand(text, rng, special, depth=0):
    def choose(match):
        symbol = match[0]
        if symbol == "BLOCK":
            return textwrap.indent(expand("\n".join(["DO"] * rng.choice((1, 1, 2))), rng, special, depth), " ")
        if symbol == "DO" and depth < 2 and rng.random() < 0.35:
            return expand(rng.choice(COMPOUND), rng, special, depth + 1)
        is_special = symbol in special and rng.random() < {"DO": 0.7, "C": 0.5}.get(symbol, 0.25)
        choices = (special if is_special else COMMON)[symbol].split(" ¦ ")
        if depth > 3:
            choices = COMMON[symbol].split(" ¦ ")[:3]
        return expand(rng.choice(choices), rng, special, depth + 1)

    return SYMBOL.sub(choose, text)


def generated(seed):
    rng = random.Random(seed)
    declaration = rng.choice([*BY_DECLARATION])
    while True:
        body = expand("t, k, u = x, s, xs" + "\nDO" * rng.choice((1, 2, 3)), rng, BY_DECLARATION[declaration])
        if "self.own" in body:
            return declaration, body


def accepted(seeds):
    """Return the seeds whose commands are accepted, after running each of those."""
    found = []
    for seed in seeds:
        declaration, body = generated(seed)
        app = machine(declaration, body)
        if is_harmless(app):
            assert has_equal_outcomes(app, declaration), f"seed {seed}, own: {declaration}\n{body}"
            found.append(seed)
    return found


@pytest.mark.parametrize("count", [pytest.param(200, marks=pytest.mark.slow), pytest.param(5000, marks=pytest.mark.full)])
def test_an_accepted_command_has_the_same_outcomes_for_all_values(count, caplog):
    assert count // 10 < len(accepted(range(1000, 1000 + count))) < count
    assert not caplog.records


@pytest.mark.slow
def test_every_python_accepts_the_same_commands():
    """If a rule or the grammar changes, record the new digest, and run `.ci/full python`."""
    assert "63458152233d" == hashlib.sha256(repr(accepted(range(400))).encode()).hexdigest()[:12]
