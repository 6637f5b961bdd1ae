// The map of all GPUs: a canvas as large as the window, on a page as long as the cluster. gpumap.js draws what is around it.
import { keptText } from './kept.js';
import { held, profile, stateOf } from './fleet.js';
import { draw, palette } from './mapdraw.js';
import { hit, layout, place, sizeFor, sizes, tile, visible } from './maplayout.js';
import { num, useWord } from './words.js';

export class MapCanvas {
  // select gets the number of a GPU, or null. setTip gets the lines and the style of the tooltip, or null.
  constructor(sheet, store, { select, setTip }) {
    this.store = store;
    this.sheet = sheet;
    this.canvas = sheet.firstChild;
    this.onSelect = select;
    this.setTip = setTip;
    this.off = [];
    this.listen(window, 'scroll', () => this.redraw(), { passive: true });
    this.listen(window, 'resize', () => this.relayout());
    this.listen(this.sheet, 'pointermove', (e) => this.hover(e));
    this.listen(this.sheet, 'pointerleave', () => setTip(null));
    this.listen(this.sheet, 'click', (e) => this.select(this.under(e)));
    this.listen(this.sheet, 'keydown', (e) => this.key(e));
    this.listen(this.sheet, 'focus', () => this.redraw());
    this.listen(this.sheet, 'blur', () => this.redraw());
    this.observer = new ResizeObserver(() => this.relayout());
    this.observer.observe(sheet.parentElement);
    this.recolour();
  }

  listen(target, name, f, o) {
    target.addEventListener(name, f, o);
    this.off.push(() => target.removeEventListener(name, f, o));
  }

  recolour() {
    this.colours = palette(document.documentElement);
    this.redraw();
  }

  // show takes the GPUs that pass the filters, or null if all do.
  show({ passed, size, selected }) {
    Object.assign(this, { passed, size, selected });
    this.relayout();
  }

  relayout() {
    const fleet = this.store.fleet;
    this.shape = fleet.shape;
    const size = sizes[this.size] ? this.size : sizeFor(fleet.gpus.length);
    this.layout = layout(fleet, this.sheet.parentElement.clientWidth, size, (h) => !this.passed || h.gpus.some((g) => this.passed.has(g)));
    this.sheet.style.height = Math.max(this.layout.height, 80) + 'px';
    this.redraw();
  }

  redraw() {
    if (this.waiting) return;
    this.waiting = true;
    requestAnimationFrame(() => { this.waiting = false; this.paint(); });
  }

  // paint draws what the window shows. The canvas is as large as the window and sticks to
  // it while one scrolls, up to the end of the sheet.
  paint() {
    if (!this.layout) return;
    const top = this.sheet.getBoundingClientRect().top;
    const from = Math.min(Math.max(0, -top), Math.max(0, this.sheet.clientHeight - innerHeight));
    const scale = Math.min(devicePixelRatio || 1, 2), c = this.canvas, width = this.layout.width;
    if (c.width !== Math.round(width * scale) || c.height !== Math.round(innerHeight * scale)) {
      c.width = Math.round(width * scale);
      c.height = Math.round(innerHeight * scale);
      c.style.width = width + 'px';
      c.style.height = innerHeight + 'px';
    }
    const ctx = c.getContext('2d', { alpha: false });
    ctx.setTransform(scale, 0, 0, scale, 0, 0);
    ctx.fillStyle = this.colours.bg;
    ctx.fillRect(0, 0, width, innerHeight);
    ctx.translate(0, -from);
    this.drawn = 0;
    for (const v of visible(this.layout, from, from + innerHeight)) {
      if (v.host) this.paintHost(ctx, v);
      else this.paintPool(ctx, v.pool);
    }
    this.paintCursor(ctx);
    if (this.drawn && !this.marked) { // where `performance` shows it, for measuring
      this.marked = true;
      performance.mark('gpupool:ready');
    }
  }

  paintPool(ctx, p) {
    const c = this.colours;
    ctx.fillStyle = c.text;
    ctx.font = '600 14px system-ui, sans-serif';
    ctx.fillText(p.name, 0, p.y + 20);
    const w = ctx.measureText(p.name).width;
    const info = this.store.pools.find((x) => x.name === p.name);
    ctx.fillStyle = c.dim;
    ctx.font = '12px system-ui, sans-serif';
    ctx.fillText(info ? `${info.mode} · ${num(info.held_gpus)} of ${num(info.gpus)} allocated · ${info.waiting} queued` : '', w + 12, p.y + 20, Math.max(10, this.layout.width - w - 12));
    ctx.fillStyle = c.line;
    ctx.fillRect(0, p.y + 27, this.layout.width, 1);
  }

  paintHost(ctx, { pool, host, x, y }) {
    const c = this.colours;
    ctx.fillStyle = host.up ? c.dim : c.bad;
    ctx.font = '11px system-ui, sans-serif';
    ctx.fillText(host.up ? host.name : host.name + ' away', x, y + 12, pool.blockW);
    const label = this.layout.size.w >= 40;
    host.gpus.forEach((g, i) => {
      const t = tile(this.layout, pool, i);
      draw(ctx, c, g, x + t.x, y + t.y, t.w, t.h, { usable: this.store.fleet.usable(g), dim: this.passed && !this.passed.has(g), label });
      this.drawn++;
    });
  }

  paintCursor(ctx) {
    const mark = (gpu, width) => {
      const p = gpu && place(this.layout, gpu, this.store.fleet.hosts[gpu.host]);
      if (!p) return;
      ctx.strokeStyle = this.colours.focus;
      ctx.lineWidth = width;
      ctx.strokeRect(p.x - 1.5, p.y - 1.5, p.w + 3, p.h + 3);
    };
    const now = (n) => (n == null ? null : this.store.fleet.byNumber[n]);
    mark(now(this.selected), 2);
    if (document.activeElement === this.sheet) mark(now(this.cursor), 3);
  }

  under(e) {
    const r = this.sheet.getBoundingClientRect();
    return this.layout ? hit(this.layout, e.clientX - r.left, e.clientY - r.top) : null;
  }

  hover(e) {
    const g = this.under(e);
    this.sheet.style.cursor = g ? 'pointer' : '';
    if (!g || e.pointerType === 'touch') return this.setTip(null);
    // It opens towards the middle of the window, where there is room.
    const side = (at, length, near, far) => (at < length / 2 ? { [near]: `${at + 14}px` } : { [far]: `${length - at + 10}px` });
    this.setTip({ lines: this.sentences(g), style: { ...side(e.clientX, innerWidth, 'left', 'right'), ...side(e.clientY, innerHeight, 'top', 'bottom') } });
  }

  // sentences say of a GPU what its picture shows.
  sentences(g) {
    const fleet = this.store.fleet, h = fleet.hosts[g.host];
    const out = [`GPU ${g.n} · ${h.name} · ${g.model.name}`];
    if (g.health !== 'ok') out.push(`it is ${g.health}`);
    if (!h.up) out.push('its host is unreachable');
    if (g.kept) out.push(keptText(g));
    else if (stateOf(fleet, g) === 'free') out.push('free');
    for (const s of g.slices) out.push(s.task ? `${s.tenant} #${s.task}: ${profile(g, s)}, ${s.use < 0 ? useWord(s.use) : `${s.use} % busy`}` : `${s.tenant || 'another tenant'}: ${profile(g, s)}${s.use < 0 ? '' : `, ${s.use} % busy`}`);
    if (g.slices.length > 1) out.push(`${Math.round(held(g) / 10)} % held`);
    return out;
  }

  select(g) {
    if (g) this.cursor = g.n;
    this.onSelect(g ? g.n : null);
  }

  key(e) {
    const move = { ArrowRight: 'x+', ArrowLeft: 'x-', ArrowDown: 'y+', ArrowUp: 'y-', Home: 'home', End: 'end' }[e.key];
    if (e.key === 'Enter' && this.cursor != null) { e.preventDefault(); this.select(this.store.fleet.byNumber[this.cursor]); requestAnimationFrame(() => document.querySelector('.panel')?.focus()); return; }
    if (e.key === 'Escape') { this.select(null); return; }
    if (!move || !this.layout) return;
    e.preventDefault();
    this.cursor = this.next(move);
    const g = this.store.fleet.byNumber[this.cursor];
    if (!g) return;
    document.getElementById('said').textContent = this.sentences(g).join('; ');
    this.reveal(g);
  }

  // next is the GPU that an arrow leads to: the neighbour in the picture.
  next(move) {
    const hosts = this.layout.pools.flatMap((p) => p.hosts);
    const fleet = this.store.fleet;
    const first = hosts[0]?.gpus[0]?.n;
    if (this.cursor == null || move === 'home' || !hosts.includes(fleet.hosts[fleet.byNumber[this.cursor]?.host])) return first;
    if (move === 'end') return hosts.at(-1).gpus.at(-1).n;
    const g = fleet.byNumber[this.cursor], host = fleet.hosts[g.host];
    if (move[0] === 'x') {
      const row = hosts.flatMap((h) => h.gpus);
      return (row[row.indexOf(g) + (move === 'x+' ? 1 : -1)] || g).n;
    }
    const at = place(this.layout, g, host), step = move === 'y+' ? 1 : -1;
    for (let y = at.y + at.h / 2 + step * (at.h / 2 + 2), i = 0; i < 200; y += step * 6, i++) {
      const found = hit(this.layout, at.x + at.w / 2, y) || hit(this.layout, 8, y);
      if (found && found !== g) return found.n;
    }
    return g.n;
  }

  reveal(g) {
    const p = place(this.layout, g, this.store.fleet.hosts[g.host]);
    if (p) {
      const y = this.sheet.getBoundingClientRect().top + p.y;
      if (y < 60) scrollBy(0, y - 60);
      else if (y + p.h > innerHeight - 20) scrollBy(0, y + p.h - innerHeight + 20);
    }
    this.redraw();
  }

  close() {
    this.off.forEach((f) => f());
    this.observer.disconnect();
  }
}
