"""requests-oauthlib: an agent gets a token by its certificate."""

import os
import pathlib

from oauthlib.oauth2 import BackendApplicationClient
from requests_oauthlib import OAuth2Session

keys = pathlib.Path(os.environ["KEYS"])
session = OAuth2Session(client=BackendApplicationClient(client_id=os.environ["AGENT"]))
session.cert = (str(keys / "ec.pem"), str(keys / "ec.key"))
token = session.fetch_token(f"{os.environ['ISSUER']}/oauth/token")
print(token["token_type"], token["scope"])
