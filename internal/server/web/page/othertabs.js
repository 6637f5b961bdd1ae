// Shares a sign-in between the open tabs of one browser, without putting the token into lasting storage.
import { call } from './net.js';
import { current, keep } from './session.js';

const channel = new BroadcastChannel('gpupool.session');

function signOutHere() { dispatchEvent(new CustomEvent('gpupool:left')); }

// joinTabs answers new tabs, and follows a sign-out in any tab with the same token.
export function joinTabs() {
  channel.addEventListener('message', ({ data }) => {
    if (data.ask && current()) channel.postMessage({ token: current() });
    if (data.signedOut && data.signedOut === current()) signOutHere();
  });
}

// askOtherTabs calls signedIn if another tab sends its token.
export function askOtherTabs(signedIn) {
  channel.onmessage = ({ data }) => {
    if (!data.token) return;
    channel.onmessage = null;
    if (current()) return;
    keep(data.token);
    signedIn();
  };
  channel.postMessage({ ask: true });
}

// signOutEverywhere forgets the token first, so that a server that hangs leaves no tab signed in.
// The server ends a session, and leaves a pasted API token alone.
export async function signOutEverywhere() {
  const token = current();
  channel.onmessage = null;
  channel.postMessage({ signedOut: token });
  signOutHere();
  if (!token.startsWith('gps_')) return;
  try {
    await call('/v1/session', { method: 'DELETE', token, keepalive: true });
  } catch (error) {
    const detail = `This browser has signed out, but the session stays valid until it expires: ${error.message}`;
    if (error.status !== 401) dispatchEvent(new CustomEvent('gpupool:signoutfailed', { detail }));
  }
}
