// Follows redirects manually instead of letting `fetch` do it. A DPoP proof is valid for only one URL, and
// some runtimes forward `Authorization` to other origins.

const MAX_REDIRECTS = 20;

export async function fetchWithRedirects(
  input: string | URL | Request,
  init: RequestInit & { signal: AbortSignal | null },
  isRepeatable: boolean,
  authorize: (method: string, url: string) => Promise<Record<string, string>>,
): Promise<Response> {
  const first = new Request(input, init);
  let request = first;
  let body = init.body ?? null;
  let isTrusted = true;
  for (let count = 0; count <= MAX_REDIRECTS; count++) {
    const headers = new Headers(request.headers);
    const credentials = isTrusted ? await authorize(request.method, request.url) : {};
    for (const [name, value] of Object.entries(credentials)) headers.set(name, value);
    const redirect = first.redirect === "error" ? "error" : "manual";
    // Pass `init.signal` to `fetch` directly. A `Request` also forwards aborts from that signal, but stops
    // doing so once Node.js garbage-collects the `Request`.
    const response = await fetch(request, { headers, redirect, signal: init.signal });
    const { status } = response;
    const location = [301, 302, 303, 307, 308].includes(status) && response.headers.get("location");
    const isGet = status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST";
    if (!location || first.redirect === "manual" || !(isGet || isRepeatable || !request.body)) {
      return count > 0 ? Object.defineProperty(response, "redirected", { value: true }) : response;
    }
    await response.body?.cancel();
    const url = new URL(location, request.url);
    isTrusted &&= url.origin === new URL(first.url).origin;
    for (const name of isTrusted ? [] : ["authorization", "dpop", "cookie"]) headers.delete(name);
    if (isGet) body = null;
    // Drop the body's headers: a GET has no body, and fetch gives FormData a new multipart boundary.
    if (isGet || body instanceof FormData)
      for (const name of ["content-type", "content-length"]) headers.delete(name);
    const method = isGet ? "GET" : request.method;
    request = new Request(url, { ...init, method, headers, body });
  }
  throw new TypeError(`${first.url} redirects more than ${MAX_REDIRECTS} times`);
}
