// The words for a GPU that is kept for models, a booking or a queued task.
import { clock } from './words.js';

/**
 * keptText says for what a GPU is kept, and until when. It is empty for any other GPU.
 * @param {{state?: string, kept?: Api<'Kept'>}} gpu
 */
export function keptText({ state, kept }) {
  if (!kept) return '';
  if (state === 'lent') return `lent by ${kept.text} until a request needs it`;
  const otherwise = { task: 'it starts', parked: 'it wakes or ends', reserve: 'an admin lowers reserve_gpus' }[kept.for] ?? 'an admin ends their guarantee or pin';
  const until = kept.until ? clock(kept.until) : otherwise;
  return `kept for ${kept.text} until ${until}${kept.lendable ? '; can be borrowed' : ''}`;
}
