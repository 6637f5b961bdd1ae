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

  type Store = Omit<import('./page/store.js').Store, 'self' | 'pools' | 'tenants' | 'events' | 'draft' | 'conversation'> & {
    self: Api<'Self'>;
    pools: Api<'Pool'>[];
    tenants: Api<'Tenant'>[];
    events: Api<'Event'>[];
    draft: Record<string, string> | null;
    conversation: any;
  };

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
