"""requests: gets a token with each OAuth grant type, by posting a form."""

import os
import pathlib

import ci
import requests

issuer, keys = os.environ["ISSUER"], pathlib.Path(os.environ["KEYS"])
certificate = (str(keys / "ec.pem"), str(keys / "ec.key"))


def post(form: dict[str, str], cert: tuple[str, str] | None) -> requests.Response:
    return requests.post(f"{issuer}/oauth/token", form, cert=cert, timeout=10)


def token(form: dict[str, str], cert: tuple[str, str] | None) -> str:
    answer = post(form, cert).json()
    assert "access_token" in answer, (form, answer)
    return str(answer["access_token"])


grants = "urn:ietf:params:oauth:grant-type:"
token({"grant_type": "client_credentials"}, certificate)
job = ci.token("https://ci.test", "nightly", issuer)
token({"grant_type": f"{grants}jwt-bearer", "assertion": job}, None)
given = {"subject_token": (keys / "for-helper").read_text().strip()}
given["subject_token_type"] = "urn:ietf:params:oauth:token-type:access_token"
token({"grant_type": f"{grants}token-exchange"} | given, certificate)
print("got tokens by client_credentials, jwt-bearer and token-exchange")
