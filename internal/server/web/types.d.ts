// The types that all modules of the web UI share.
import type { components } from 'openapi';
import type { ComponentChildren } from 'preact';

declare global {
  /** A schema of docs/openapi.yaml, such as Api<'Task'>. */
  type Api<Name extends keyof components['schemas']> = components['schemas'][Name];

  /** Whatever can be drawn: elements, text, lists of them, or nothing. */
  type Content = ComponentChildren;

  /** The query of the address. */
  type Filters = Record<string, string | undefined>;

  type Topic = 'fleet' | 'pools' | 'tenants' | 'tasks' | 'events' | 'link';

  type Store = Omit<import('./page/store.js').Store, 'self' | 'pools' | 'tenants' | 'events' | 'draft' | 'submitted' | 'conversation'> & {
    self: Api<'Self'>;
    pools: Api<'Pool'>[];
    tenants: Api<'Tenant'>[];
    events: Api<'Event'>[];
    draft: Record<string, string> | null;
    submitted: Api<'Task'> | null;
    map?: import('./page/map.js').MapCanvas;
    conversation: any;
  };

  /** A GPU as fleet.js keeps it. A slice's use is in percent, or -1. */
  interface FleetGPU {
    n: number;
    host: number;
    model: Api<'MapModel'>;
    health: string;
    state: string;
    kept: Api<'Kept'> | undefined;
    slices: { task: number; tenant: string; use: number }[];
  }

  /** Where the user is. title and tools are the elements of the row above the view. */
  interface Place {
    filters: Filters;
    task?: number;
    title: HTMLElement;
    tools: HTMLElement;
  }

  /** What the frame passes to the component of a view. */
  interface ViewProps {
    store: Store;
    at: Place;
    filters: Filters;
  }

  /** A refusal of the server (Refused in net.js), or a fault that a form has found itself. */
  interface Fault extends Error {
    status?: number;
    code?: string;
    field?: string;
    retryAfter?: number;
    current?: Record<string, unknown>;
  }
}
