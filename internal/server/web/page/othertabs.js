// Shares a sign-in between the open tabs of one browser, without putting the token into lasting storage.
import { current, keep } from './session.js';

const channel = new BroadcastChannel('gpupool.session');

function signOutHere() { dispatchEvent(new CustomEvent('gpupool:signedout')); }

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

export function signOutEverywhere() {
  channel.onmessage = null;
  channel.postMessage({ signedOut: current() });
  signOutHere();
}
