package api

import (
	"context"
	"fmt"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
)

func (s *poolAPI) setMode(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"128"`
	Body apitype.PoolMode
}) (*answer[apitype.Pool], error) {
	if _, err := s.host.Do(ctx, engine.SetMode{Pool: in.Name, Mode: work.PoolMode(in.Body.Mode), By: who(ctx).String()}); err != nil {
		return nil, err
	}
	var out apitype.Pool
	s.host.ReadBooks(func(e *engine.Engine, b *accounting.Books) {
		for _, p := range pools(e, b, who(ctx)) {
			if p.Name == in.Name {
				out = p
			}
		}
	})
	return answerOf(out, nil)
}

// modes adds a pool's mode overrides. A tenant sees only its own.
func modes(out *apitype.Pool, p engine.PoolView, c caller) {
	out.Fallbacks, out.Fallback = p.Fallbacks, p.Unsettled
	out.TenantModes = map[string]string{}
	for tenant, mode := range p.TenantModes {
		if c.owns(tenant) {
			out.TenantModes[tenant] = string(mode)
		}
	}
	if x := p.Change; x != nil {
		out.ModeSince = new(x.At.Std())
		if c.seesAll() {
			out.ModeBy, out.ModeWhy, out.ModeLog = x.By, x.Reason, x.Log
		}
	}
}

// shadowOf estimates a pool's allocation in dynamic mode. It fails if the pool is dynamic already.
func shadowOf(b *accounting.Books, now work.Time, pool string) (*apitype.Shadow, error) {
	x, err := b.Shadow(pool)
	if err != nil {
		return nil, err
	}
	out := apitype.Shadow{Pool: pool, Mode: string(x.Mode), TellsMoves: x.Mode == work.Shadow, Since: now.Add(-x.For).Std(), GPUs: x.Static, Needed: x.GPUs, Mean: x.Mean, Most: x.Most,
		Parks: x.Parks, Wakes: x.Wakes, Idle: x.Idle, IdleIf: x.IdleIf}
	out.Sentence = fmt.Sprintf("%s holds %.1f GPUs; dynamic would have needed about %d", x.Mode, x.Static, x.GPUs)
	if x.Wakes > 0 {
		out.Sentence += fmt.Sprintf(", so that %.0f %% of %d wakes find a GPU at once", 100*x.Found, x.Wakes)
	}
	out.Sentence += fmt.Sprintf(", %.1f of them allocated on average; it would have made %d moves; idle %.0f %% now, %.0f %% if dynamic", x.Mean, x.Parks+x.Wakes, 100*x.Idle, 100*x.IdleIf)
	return &out, nil
}

func (s *poolAPI) poolShadow(_ context.Context, in *struct {
	Name string `path:"name" maxLength:"128"`
}) (*answer[apitype.Shadow], error) {
	var out *apitype.Shadow
	var err error
	s.host.ReadBooks(func(e *engine.Engine, b *accounting.Books) { out, err = shadowOf(b, e.Now(), in.Name) })
	if err != nil {
		return nil, err
	}
	return answerOf(*out, nil)
}
