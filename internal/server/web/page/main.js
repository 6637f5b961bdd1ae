// @ts-check
// Signs the user in, and then shows the frame.
import { h, render } from './vendor/preact.js';
import { eraseChats, fetchChat, offerChats, ownerOf } from './chatstore.js';
import { Frame } from './frame.js';
import { call } from './net.js';
import { askOtherTabs, joinTabs } from './othertabs.js';
import { current, forget, keep } from './session.js';
import { signIn } from './signin.js';
import { Store as ServerStore } from './store.js';

const app = /** @type {HTMLElement} */ (document.getElementById('app'));
/** @type {Store | null} */
let shown = null; // the store of the frame, while there is one

// useLink exchanges the single-use token of gpupool open or OIDC. It is in the fragment, which is sent to no server, and
// is removed from the history at once.
async function useLink() {
  const [, kind, token] = location.hash.match(/^#(in|oidc)=(gps_[0-9a-f]+)$/) ?? [];
  if (!token) return false;
  history.replaceState(history.state, '', location.pathname + location.search);
  keep((await call(kind === 'in' ? '/v1/session' : '/auth/session', { method: 'POST', token })).token);
  return true;
}

function close() {
  render(null, app);
  shown?.close();
  shown = null;
}

/** @param {string} [why] */
function signOut(why) {
  close();
  forget();
  signIn(app, begin, why);
}

async function begin() {
  close();
  let byLink;
  try {
    byLink = await useLink();
  } catch (error) {
    return signIn(app, begin, /** @type {Fault} */ (error).message);
  }
  if (!current()) return signIn(app, begin);
  const store = /** @type {Store} */ (new ServerStore());
  try {
    await store.open();
  } catch (error) {
    const { status, message } = /** @type {Fault} */ (error);
    if (status === 401) return signOut(message);
    return render(h('main', { id: 'main', class: 'gate' }, h('h1', null, 'gpupool'), h('p', { role: 'alert' }, message),
      h('button', { class: 'main', onClick: begin }, 'Try again')), app);
  }
  if (store.self.role === 'inference') return signOut('That is an inference key, which can only call models.');
  close(); // Another sign-in may have ended meanwhile.
  shown = store;
  render(h(Frame, { store }), app);
  if (byLink) fetchChat(ownerOf(store.self), () => shown?.conversation?.restore());
  Object.assign(window, { gpupool: { store } }); // Tests and benchmarks read it.
}

addEventListener('gpupool:signedout', (event) => { if (shown) signOut(/** @type {CustomEvent} */ (event).detail); });
addEventListener('gpupool:left', () => {
  const owner = shown && ownerOf(shown.self);
  if (shown) signOut();
  eraseChats(owner);
});
// A link that is pasted into this tab changes only the fragment, so nothing loads again.
addEventListener('hashchange', () => { if (location.hash.startsWith('#in=')) begin(); });

app.replaceChildren(); // It says why no script could run.
joinTabs();
offerChats();
if (!current() && !/^#(in|oidc)=/.test(location.hash)) askOtherTabs(begin);
begin();
