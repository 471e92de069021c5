"use strict";
// Post the token from the URL's fragment, and remove it from the address bar.
(function () {
  const form = document.getElementById("open");
  if (!form || location.hash.length < 2) return;
  form.elements.token.value = location.hash.slice(1);
  history.replaceState(null, "", location.pathname);
  form.submit();
})();
