// How clients and services name a service and its scopes.

/** Scopes as OAuth writes them, separated by spaces. */
export function words(scopes: string | readonly string[]): string {
  return typeof scopes === "string" ? scopes : scopes.join(" ");
}

export function httpUrl(url: string): URL | undefined {
  const parsed = URL.canParse(url) ? new URL(url) : undefined;
  return parsed?.protocol === "https:" || parsed?.protocol === "http:" ? parsed : undefined;
}

export function serviceUrl(url: string): URL {
  const parsed = httpUrl(url);
  if (!parsed) {
    throw new TypeError(`${JSON.stringify(url)} is not a valid service URL: it must begin with https://`);
  }
  return parsed;
}
