"use strict";
// Replace the live parts of the member's page, and leave what the user is typing or has unfolded.
(function () {
  const source = document.currentScript.dataset.source;
  const intervalMs = 5000;

  async function refresh() {
    const response = await fetch(source, { signal: AbortSignal.timeout(6 * intervalMs) });
    if (response.redirected) location.reload(); // The login has to be renewed.
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok || !fresh.getElementById("now")) throw new Error("this is not the page");
    for (const part of document.querySelectorAll("[data-live]")) {
      const next = fresh.getElementById(part.id);
      if (next && next.innerHTML !== part.innerHTML) part.replaceWith(next);
    }
  }

  async function tick() {
    if (!document.hidden) {
      document.getElementById("offline").hidden = await refresh().then(() => true, () => false);
    }
    setTimeout(tick, intervalMs);
  }

  // A link may point into a part that is folded away.
  function unfold() {
    document.getElementById(location.hash.slice(1))?.closest("details")?.setAttribute("open", "");
  }

  addEventListener("hashchange", unfold);
  unfold();
  setTimeout(tick, intervalMs);
})();
