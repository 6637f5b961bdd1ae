// The address says what is shown: the path is the view and the query its filters, so that links and reloads work.

const taskStates = ['active', 'queued', 'starting', 'running', 'yielding', 'parked', 'succeeded', 'failed', 'cancelled', 'expired'];
const gpuStates = ['free', 'kept', 'held', 'idle', 'reclaimable', 'unusable'];

// A view is a tab, is in the menu, or belongs to the tab that is its parent. Its key follows g as a shortcut.
export const views = [
  { path: '/', name: 'GPUs', key: 'm', tab: true, filters: ['q', 'tenant', 'pool', 'state'], states: gpuStates },
  { path: '/tasks', name: 'Tasks', key: 'a', tab: true, filters: ['q', 'tenant', 'pool', 'state'], states: taskStates },
  { path: '/models', name: 'Models', key: 'l', tab: true, filters: ['q'] },
  { path: '/chat', name: 'Chat', key: 'h', tab: true, filters: [] },
  { path: '/usage', name: 'Usage', key: 's', tab: true, filters: [] },
  { path: '/submit', name: 'Run a task', key: 'n', parent: '/tasks', filters: [] },
  { path: '/keys', name: 'API keys', key: 'k', parent: '/models', filters: [] },
  { path: '/bookings', name: 'Bookings', key: 'c', menu: true, filters: [] },
  { path: '/pools', name: 'Pools', key: 'p', menu: true, filters: ['q'] },
  { path: '/tenants', name: 'Tenants', key: 't', menu: true, filters: ['q'] },
  { path: '/teams', name: 'Teams', key: 'o', menu: true, filters: ['q'] },
  { path: '/events', name: 'Events', key: 'e', menu: true, filters: ['q', 'tenant'] },
];

/**
 * here returns the view, its filters, and the task or model whose page it is.
 * @returns {{view: {path: string, name: string, parent?: string, filters: string[], states?: string[]}, task?: number, filters: Filters}}
 */
export function here() {
  const path = location.pathname;
  const filters = Object.fromEntries(new URLSearchParams(location.search));
  const task = Number(path.match(/^\/tasks\/(\d+)$/)?.[1] ?? 0);
  if (task) return { view: { path: 'task', name: `Task ${task}`, parent: '/tasks', filters: [] }, task, filters };
  if (path === '/models' && filters.model) return { view: { path: 'model', name: filters.model, parent: path, filters: [] }, filters };
  return { view: views.find((view) => view.path === path) ?? { path: 'unknown', name: 'Not found', filters: [] }, filters };
}

// address adds the parameters that are not empty to a path.
export function address(path, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query ? `${path}?${query}` : path;
}

// modelAddress uses the query, because the paths below /models/ belong to the inference API.
export function modelAddress(model) { return address('/models', { model }); }

export function go(href) {
  history.pushState(null, '', href);
  dispatchEvent(new CustomEvent('gpupool:moved'));
}

// setFilters changes the query without a new entry in the history.
export function setFilters(changes) {
  history.replaceState(null, '', address(location.pathname, { ...here().filters, ...changes }));
  dispatchEvent(new CustomEvent('gpupool:filtered'));
}

// linkTo keeps the tenant and the pool on the way to another view, and drops the other filters.
export function linkTo(view, filters) {
  const kept = ['tenant', 'pool'].filter((name) => view.filters.includes(name));
  return address(view.path, Object.fromEntries(kept.map((name) => [name, filters[name]])));
}
