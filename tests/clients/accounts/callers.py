"""callers.py COUNT PAUSE URL: calls without retries until its input ends, and prints the outcomes."""

import json
import ssl
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import urlopen

count, pause, url = int(sys.argv[1]), float(sys.argv[2]), sys.argv[3]
context = ssl.create_default_context()
done = threading.Event()


def call(number: int) -> Counter[str]:
    outcomes: Counter[str] = Counter()
    done.wait(pause * number / count)
    while not outcomes or not done.wait(pause):
        try:
            with urlopen(url, context=context, timeout=60) as response:
                outcomes[response.read().decode()] += 1
        except HTTPError as error:
            outcomes[f"{error.code} {error.read().decode()}".strip()] += 1
        except (OSError, HTTPException) as error:
            outcomes[repr(error)] += 1
    return outcomes


with ThreadPoolExecutor(count) as pool:
    results = pool.map(call, range(count))
    sys.stdin.read()
    done.set()
    print(json.dumps(sum(results, Counter[str]())))
