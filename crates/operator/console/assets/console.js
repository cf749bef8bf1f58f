// Asks for the page anew every few seconds, and replaces the sections that differ. Without this script the same pages
// work, and are as old as they are.

/** How long a request may take, milliseconds. */
const PATIENCE = 10_000;

const every = Number(document.documentElement.dataset.refresh ?? 0) * 1_000;
const main = /** @type {HTMLElement} */ (document.getElementById('main'));
const live = /** @type {HTMLElement} */ (document.getElementById('live'));
const announce = /** @type {HTMLElement} */ (document.getElementById('announce'));
const pause = /** @type {HTMLButtonElement} */ (document.getElementById('pause'));

/** @param {ParentNode} parent */
const sections = (parent) => [...parent.querySelectorAll(':scope > section')];

/** @param {string} text */
const say = (text) => {
  if (live.textContent !== text) live.textContent = text;
};

/**
 * Puts new content in the place of the old, and the keyboard back to the link or table on which it was.
 * @param {Element} old
 * @param {Element} fresh
 */
const replace = (old, fresh) => {
  const focused = document.activeElement;
  const href = focused && old.contains(focused) ? focused.getAttribute('href') : null;
  const label = focused && old.contains(focused) ? focused.getAttribute('aria-label') : null;
  const fold = focused?.matches('summary') && old.contains(focused) ? focused.parentElement?.id : null;
  const scrolled = [...old.querySelectorAll('.scroll')].map((region) => region.scrollLeft);
  old.replaceChildren(...fresh.childNodes);
  old.querySelectorAll('.scroll').forEach((region, position) => {
    region.scrollLeft = scrolled[position] ?? 0;
  });
  if (fold) {
    document.getElementById(fold)?.querySelector('summary')?.focus({ preventScroll: true });
  } else if (href !== null) {
    const links = [...old.querySelectorAll('a')];
    links.find((link) => link.getAttribute('href') === href)?.focus({ preventScroll: true });
  } else if (label !== null) {
    const regions = [...old.querySelectorAll('div')];
    regions.find((region) => region.getAttribute('aria-label') === label)?.focus({ preventScroll: true });
  }
};

/** @param {Document} page */
const show = (page) => {
  const next = page.getElementById('main');
  if (!next) return;
  // What the operator has folded or unfolded stays that way.
  for (const fold of main.querySelectorAll('details[data-toggled]')) {
    page.getElementById(fold.id)?.toggleAttribute('data-toggled', true);
    page.getElementById(fold.id)?.toggleAttribute('open', fold.hasAttribute('open'));
  }
  const [old, fresh] = [sections(main), sections(next)];
  const isSame = old.length === fresh.length && old.every((section, at) => section.id === fresh[at]?.id);
  if (!isSame) {
    replace(main, next);
    return;
  }
  old.forEach((section, at) => {
    const other = /** @type {Element} */ (fresh[at]);
    if (section.innerHTML !== other.innerHTML) replace(section, other);
  });
};

/** What matters to whoever does not see the page: not each number that changes. */
const news = () => {
  const notices = [...main.querySelectorAll('.notice strong, .findings .alert bdi')];
  return notices.map((notice) => notice.textContent?.replace(/\s+/g, ' ').trim()).join('. ');
};

const refresh = async () => {
  const answer = await fetch(location.href, { signal: AbortSignal.timeout(PATIENCE) });
  const page = new DOMParser().parseFromString(await answer.text(), 'text/html');
  const before = news();
  show(page);
  const after = news();
  if (after !== before) announce.textContent = after || 'All problems are resolved.';
};

main.addEventListener('click', ({ target }) => {
  if (!(target instanceof Element)) return;
  target.closest('summary')?.parentElement?.toggleAttribute('data-toggled', true);
});

let isPaused = false;

const go = async () => {
  if (!isPaused && !document.hidden) {
    try {
      await refresh();
      say(`Live, as of ${new Date().toLocaleTimeString()}`);
    } catch {
      say('The console is not responding. Is “chancery console” still running?');
    }
  }
  setTimeout(go, every);
};

if (every > 0) {
  pause.hidden = false;
  pause.addEventListener('click', () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? 'Continue' : 'Pause';
    say(isPaused ? 'Paused' : 'Live');
  });
  say('Live');
  setTimeout(go, every);
}
