"""Checks ./history against ./expected.json, and runs the guide's queries on each named engine."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

GUIDE = Path(__file__).resolve().parents[3] / "docs/operations/export.md"

Rows = list[list[str]]
Engine = Callable[[str], Rows]


def duckdb() -> Engine:
    connection = import_module("duckdb").connect(config={"memory_limit": "2GB"})

    def query(sql: str) -> Rows:
        result = connection.sql(sql)
        if result is None:
            return []
        return [list(row) for row in result.project("COLUMNS(*)::VARCHAR").fetchall()]

    return query


def chdb() -> Engine:
    session = import_module("chdb.session").Session()

    def query(sql: str) -> Rows:
        lines = session.query(sql, "JSONCompactStringsEachRow").bytes().splitlines()
        return [json.loads(line) for line in lines]

    return query


def statements(heading: str) -> list[str]:
    """The SQL statements under a heading of the guide."""
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return "".join(re.findall(r"```sql\n(.*?)```", section, re.DOTALL)).split(";")[:-1]


def run_guide(query: Engine, heading: str) -> list[int]:
    """Runs the guide's queries on one database engine, and returns each query's row count.

    First creates the views that the guide defines under `heading`.
    """
    for statement in statements(heading):
        if "CREATE VIEW" in statement:
            query(statement)
    queries = [statement for statement in statements("DuckDB") if "CREATE VIEW" not in statement]
    if heading == "ClickHouse":
        queries = [sql.replace("list_contains", "has").replace("unnest", "arrayJoin") for sql in queries]
    counts = [len(query(sql)) for sql in queries]
    assert counts and all(counts), f"a query found nothing in {heading}: {counts}"
    return counts


def check_totals(query: Engine, expected: dict[str, int]) -> None:
    totals = {
        "count(*) FROM calls": expected["calls"],
        "count(DISTINCT id) FROM calls": expected["calls"],
        "sum(duration_ms) FROM calls": expected["duration_ms"],
        "sum(cost_nanodollars) FROM calls": expected["cost_nanodollars"],
        "count(*) FROM calls WHERE is_pending": 0,
        "count(*) FROM gaps WHERE log = 'audit'": 0,
        "count(*) - count(DISTINCT revision) FROM audit": 0,
        "count(*) - count(DISTINCT id) FROM mints": 0,
        # A mint that the client retried can have two tokens.
        f"least(count(*), {expected['mints']}) FROM mints": expected["mints"],
    }
    for sql, total in totals.items():
        found = query(f"SELECT {sql}")
        assert found == [[str(total)]], f"{sql}: {found}, not {total}"


def main() -> None:
    expected = json.loads(Path("expected.json").read_text())
    answers = []
    for name in sys.argv[1:]:
        heading, connect = {"duckdb": ("DuckDB", duckdb), "chdb": ("ClickHouse", chdb)}[name]
        query = connect()
        answers.append(run_guide(query, heading))
        check_totals(query, expected)
        print(f"ok: {heading} counts {expected['calls']} calls once, and runs {len(answers[-1])} queries")
    assert all(answer == answers[0] for answer in answers), f"the engines disagree: {answers}"


if __name__ == "__main__":
    main()
