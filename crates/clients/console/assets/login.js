// Offers the login with a link. Its secret is in the part of the address that browsers do not send.
"use strict";

function offerLink() {
  const secret = /^#([0-9a-f]{64})$/.exec(location.hash)?.[1];
  if (!secret) return;
  history.replaceState(null, "", location.pathname);
  const form = document.getElementById("link");
  form.elements.link.value = secret;
  form.hidden = false;
  form.querySelector("button").focus();
  document.getElementById("advice").hidden = true;
}

addEventListener("hashchange", offerLink);
offerLink();
