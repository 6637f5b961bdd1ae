// Updates a live part of the page in place. Replacing it would end a text selection, a tooltip or a click in progress.
import { add } from './dom.js';

// redraw makes the children of parent equal to content. The new nodes may be discarded, so keep no reference to them, and
// give them no listener but onclick.
export function redraw(parent, ...content) {
  const focused = parent.contains(document.activeElement) && document.activeElement.dataset.key;
  matchChildren(parent, add(document.createDocumentFragment(), content));
  if (focused && document.activeElement.dataset.key !== focused) {
    parent.querySelector(`[data-key="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
  }
}

function matchChildren(parent, model) {
  const present = [...parent.childNodes];
  const wanted = [...model.childNodes];
  wanted.forEach((node, i) => (present[i] ? match(present[i], node) : parent.append(node)));
  for (const node of present.slice(wanted.length)) node.remove();
}

function match(node, model) {
  if (node.nodeName !== model.nodeName || node.dataset?.key !== model.dataset?.key) {
    node.replaceWith(model);
  } else if (node.nodeType === Node.TEXT_NODE) {
    if (node.data !== model.data) node.data = model.data;
  } else {
    matchAttributes(node, model);
    node.onclick = model.onclick;
    matchChildren(node, model);
  }
}

function matchAttributes(node, model) {
  for (const name of new Set([...node.getAttributeNames(), ...model.getAttributeNames()])) {
    const value = model.getAttribute(name);
    if (name === 'open' || value === node.getAttribute(name)) continue; // Only the user opens and closes details.
    if (value === null) node.removeAttribute(name);
    else if (name === 'style') node.style.cssText = value; // The content security policy forbids setting the attribute.
    else node.setAttribute(name, value);
  }
}
