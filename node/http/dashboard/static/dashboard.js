// Adds live updates, confirmations and shortcuts. Every page also works without this script.
"use strict";

const REFRESH_MS = 2000;
const REQUEST_TIMEOUT_MS = 10000;
const AIMING_MS = 4000;
const LIVENESS_URL = new URL("../livez", document.currentScript.src);
const byId = (id) => document.getElementById(id);
const rowCheckboxes = () => [...document.querySelectorAll("tbody input[type=checkbox]")];
let updatedAt = new Date();
let aimedAt = -Infinity; // When the pointer last moved over a control that acts on an object.

// Compare attributes rather than properties: `form.id` is the form's field of that name, if it has one.
function canReuse(current, fresh) {
  if (current.nodeName !== fresh.nodeName) return false;
  if (current.nodeType !== Node.ELEMENT_NODE) return true;
  // A button that has the focus or is being pressed must not get another target.
  return !current.matches("[data-action]") && current.getAttribute("id") === fresh.getAttribute("id");
}

// Make `current` look like `fresh`, reusing its nodes so that focus, scroll positions and typed text survive.
function morph(current, fresh) {
  if (current.isEqualNode(fresh)) return;
  if (!canReuse(current, fresh)) {
    current.replaceWith(fresh);
    return;
  }
  if (current.nodeType !== Node.ELEMENT_NODE) {
    current.nodeValue = fresh.nodeValue;
    return;
  }
  for (const { name } of [...current.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "open") current.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (current.getAttribute(name) !== value && name !== "open") current.setAttribute(name, value);
  }
  const oldChildren = [...current.childNodes];
  const newChildren = [...fresh.childNodes];
  newChildren.forEach((child, at) => (at < oldChildren.length ? morph(oldChildren[at], child) : current.append(child)));
  oldChildren.slice(newChildren.length).forEach((child) => child.remove());
}

// An update must not change what the visitor is about to click, or is selecting, copying or confirming.
function isBusy() {
  return (
    document.hidden ||
    Date.now() - aimedAt < AIMING_MS ||
    byId("pause").ariaPressed === "true" ||
    byId("confirm").open ||
    !getSelection().isCollapsed ||
    rowCheckboxes().some((box) => box.checked)
  );
}

async function refresh() {
  const response = await fetch(location.href, {
    headers: { "Quorate-Refresh": "1" },
    signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
  });
  if (response.redirected) {
    location.assign(response.url); // The session has ended.
    return;
  }
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  const transient = response.status === 429 || response.status >= 500;
  if (!fresh.getElementById("page") || transient) throw new Error(`it responded with status ${response.status}`);
  if (isBusy()) return;
  for (const region of document.querySelectorAll("[data-live]")) {
    const replacement = fresh.getElementById(region.id);
    if (replacement) morph(region, replacement);
  }
  updateSelection();
  updatedAt = new Date();
}

async function keepRefreshing() {
  if (byId("page") && !isBusy()) {
    const banner = byId("disconnected");
    try {
      // A page that is too expensive to refresh still shows the cluster's status, so it must notice a dead peer.
      if (byId("page").hasAttribute("data-live")) await refresh();
      else await fetch(LIVENESS_URL, { cache: "no-store", signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
      banner.hidden = true;
    } catch (error) {
      const cause = error.name === "Error" ? error.message : "it is not reachable";
      byId("disconnected-text").textContent = `This page has not been updated since ${updatedAt.toLocaleTimeString()}, because the peer cannot serve it: ${cause}. Retrying.`;
      banner.hidden = false;
    }
    document.body.classList.toggle("is-disconnected", !banner.hidden);
  }
  setTimeout(keepRefreshing, REFRESH_MS);
}

function updateSelection() {
  const none = !rowCheckboxes().some((box) => box.checked);
  for (const button of document.querySelectorAll("[data-needs-selection]")) button.disabled = none;
}

function toggleTheme() {
  const root = document.documentElement;
  const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = dark ? "light" : "dark";
  document.cookie = `quorate_theme=${root.dataset.theme}; Max-Age=31536000; SameSite=Lax`;
}

byId("theme")?.addEventListener("click", toggleTheme);
byId("pause")?.addEventListener("click", ({ currentTarget: button }) => {
  button.ariaPressed = String(button.ariaPressed !== "true");
});

document.addEventListener("pointermove", ({ target }) => {
  aimedAt = target.closest?.("[data-action] button, #signal button, tbody input") ? Date.now() : -Infinity;
});

document.addEventListener("change", ({ target }) => {
  if (target.matches("[data-submit-on-change]")) target.form.submit();
  if (target.matches("[data-select-all]")) rowCheckboxes().forEach((box) => (box.checked = target.checked));
  updateSelection();
});

document.addEventListener("input", ({ target }) => {
  if (target.id !== "signal-value") return;
  // Assigning the name keeps a live update from replacing it after the visitor has begun to type its value.
  const name = byId("signal-name");
  if (name.value) name.value = name.value;
  try {
    JSON.parse(target.value.trim() || "null");
    target.setCustomValidity("");
  } catch (error) {
    target.setCustomValidity(`Enter JSON, such as true, 5 or "text" in double quotes. ${error.message}`);
  }
});

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!form.dataset.confirm) return;
  event.preventDefault();
  const dialog = byId("confirm");
  byId("confirm-text").textContent = form.dataset.confirm;
  dialog.returnValue = "no";
  dialog.addEventListener("close", () => dialog.returnValue === "yes" && form.submit(), { once: true });
  dialog.showModal();
});

// Leave empty filters out of the URL.
document.addEventListener("formdata", ({ target, formData }) => {
  if (target.getAttribute("method")) return;
  for (const [name, value] of [...formData]) if (value === "") formData.delete(name);
}, true);

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && search && !event.target.matches("input, select, textarea")) {
    event.preventDefault();
    search.focus();
  }
});

updateSelection();
setTimeout(keepRefreshing, REFRESH_MS);
