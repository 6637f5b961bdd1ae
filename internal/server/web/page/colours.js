// @ts-check
// Gives names their colours, which are the classes c0 to c9 of style.css.
import { remember, remembered } from './session.js';

/**
 * palette returns a function that gives each name a colour. It hands them out in order, so that the first ten all
 * differ. After that it passes over those of a name's neighbours.
 * @param {Map<string, string>} [given]
 * @returns {(name: string, neighbours?: string[]) => string}
 */
export function palette(given = new Map()) {
  return (name, neighbours = []) => {
    let colour = given.get(name);
    if (!colour) {
      const inOrder = Array.from({ length: 10 }, (_, i) => `c${(given.size + i) % 10}`);
      colour = inOrder.find((free) => !neighbours.some((other) => given.get(other) === free)) ?? inOrder[0];
      given.set(name, colour);
    }
    return colour;
  };
}

// Pages meet the tenants in different orders, so the browser keeps their colours across reloads and tabs.
/** @type {Map<string, string>} */
const tenantColours = new Map();
const nextTenantColour = palette(tenantColours);

/** @param {string} name */
export function tenantColour(name) {
  const known = tenantColours.get(name);
  if (known) return known;
  for (const [other, colour] of new URLSearchParams(remembered('colours', ''))) tenantColours.set(other, colour);
  const colour = nextTenantColour(name);
  remember('colours', String(new URLSearchParams([...tenantColours])));
  return colour;
}
