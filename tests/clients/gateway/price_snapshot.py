"""Regenerates the prices that ship with Chancery from the installed genai-prices package.

usage: python3 price_snapshot.py

Run it with the package's latest version, because the snapshot is dated today.
"""

from __future__ import annotations

import json
import re
import time
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

from genai_prices.data import providers
from price_oracle import DAY, to_json

TARGET = Path(__file__).parents[3] / "crates/base/budget/src/prices"


def pick(value: dict[str, Any], *keys: str) -> str:
    return json.dumps({key: value[key] for key in keys if key in value}, separators=(",", ":"))


def main() -> None:
    package = distribution("genai-prices")
    entries = []
    for provider in json.loads(json.dumps(providers, default=to_json)):
        head = pick(provider, "id", "api_pattern", "fallback_model_providers").removesuffix("}")
        models = [pick(it, "id", "match", "prices", "price_variants") for it in provider["models"]]
        entries.append(head + ',"models":[\n' + ",\n".join(models) + "]}")
    source = f"genai-prices {package.version}, https://github.com/pydantic/genai-prices"
    text = f'{{"source":"{source}","providers":[\n' + ",\n".join(entries) + "]}\n"
    (TARGET / "snapshot.json").write_text(text)
    (TARGET / "snapshot.LICENSE").write_text(package.read_text("licenses/LICENSE") or "")
    today = int(time.time()) // DAY * DAY
    module = TARGET / "snapshot.rs"
    module.write_text(re.sub(r"(AS_OF: u64 = )[\d_]+", rf"\g<1>{today:_}", module.read_text()))


if __name__ == "__main__":
    main()
