"""Prices generated calls with the genai-prices package.

usage: python3 price_oracle.py DIRECTORY SEED COUNT

Writes the package's bundled prices to DIRECTORY/prices.json, and the calls to DIRECTORY/calls.json.
"""

from __future__ import annotations

import dataclasses
import json
import math
import random
import sys
import time
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

from genai_prices import Usage, calc_price, types
from genai_prices.data import providers

MAJOR = ["openai", "anthropic", "google", "aws", "azure", "openrouter", "deepseek"]
DAY = 86_400


def to_json(value: object) -> object:
    """Converts the package's objects back to the format that it downloads."""
    if isinstance(value, Decimal):
        return float(value)
    if dataclasses.is_dataclass(value) or isinstance(value, types.ModelPrice):
        fields = vars(value).items()
        return {key.rstrip("_"): it for key, it in fields if it is not None and key != "extractors"}
    return str(value)


def names(clause: object) -> list[str]:
    """Returns model names that a match clause is likely to accept."""
    ((kind, value),) = vars(clause).items()
    if isinstance(value, list):
        return [name for part in value for name in names(part)]
    if kind == "regex":
        dated = value.replace(r"\d{8}", "20260102").replace(r"\d{4}", "2026")
        return [dated.replace(r"\d{2}", "01").strip("^$").replace("\\", "")]
    before = "us." if kind in ("contains", "ends_with") else ""
    after = "-latest" if kind in ("contains", "starts_with") else ""
    return [value, value.upper(), before + value + after, value + "-20260102"]


def generate(rng: random.Random, start: int) -> dict[str, Any] | None:
    """Returns a call whose cost is None if its model is unknown."""
    major = [it for it in providers if it.id in MAJOR]
    provider = rng.choice(rng.choice([major, major, providers]))
    resold = [it for it in providers if it.id in (provider.fallback_model_providers or [])]
    models = rng.choice([provider, *resold]).models
    tiered = [it for it in models if len(it.price_variants or []) > 1]
    name = rng.choice(names(rng.choice(rng.choice([models, tiered or models])).match))
    model = provider.find_model(name, all_providers=providers)
    at = start + rng.randrange(400 * DAY)
    call: dict[str, Any] = {"provider": provider.id, "model": name, "at": at, "tier": ""}
    if model is None:
        return {**call, "nanodollars": None}
    when = datetime.fromtimestamp(at, UTC)
    prices = {key: it for key, it in vars(model.get_prices(when)).items() if it is not None}
    if any(not key.endswith(("_mtok", "_kcount")) or "reasoning" in key for key in prices):
        return None
    is_own = any(it is model for it in provider.models)
    variants = [it.when for it in model.price_variants or [] if is_own]
    context = rng.choice([{}, *(it for it in variants if it.keys() <= {"service_tier", "speed"})])
    edges = [tier.start for it in prices.values() for tier in getattr(it, "tiers", [])]
    total = rng.choice([rng.randrange(2_000), rng.randrange(900_000), *edges]) + rng.randrange(2)

    def part(whole: int) -> int:
        return rng.choice([0, rng.randint(0, whole)])

    cached, output = part(total), rng.randrange(64_000)
    written, spoken = part(total - cached), part(output)
    counts = {
        "input_tokens": total,
        "cache_read_tokens": cached,
        "cache_write_tokens": written,
        "cache_write_1h_tokens": part(written),
        "input_audio_tokens": 0 if cached or written else part(total),
        "output_tokens": output,
        "output_audio_tokens": spoken,
        "output_image_tokens": part(output - spoken),
        "web_searches": part(5),
    }
    price = calc_price(
        Usage(**counts),
        name,
        provider_id=provider.id,
        genai_request_timestamp=when,
        price_context=context,
    )
    cost = math.ceil(price.total_price * 10**9)
    return {**call, **counts, "tier": next(iter(context.values()), ""), "nanodollars": cost}


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    directory, rng = Path(sys.argv[1]), random.Random(int(sys.argv[2]))
    (directory / "prices.json").write_text(json.dumps(providers, default=to_json))
    # An import keeps no past prices.
    start = (int(time.time()) // DAY + 1) * DAY
    calls: list[dict[str, Any]] = []
    priced = 0
    while priced < int(sys.argv[3]):
        if call := generate(rng, start):
            calls.append(call)
            priced += call["nanodollars"] is not None
    (directory / "calls.json").write_text(json.dumps(calls))


if __name__ == "__main__":
    main()
