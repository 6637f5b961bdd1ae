package api

import (
	"context"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (s *poolAPI) setMode(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"128"`
	Body apitype.PoolMode
}) (*response[apitype.Pool], error) {
	present := func() (out apitype.Pool) {
		for _, p := range s.Loop.Pools(scopeOf(ctx)) {
			if p.Name == in.Name {
				out = p
			}
		}
		return out
	}
	defer s.lockChange(in.Body.Expected)()
	if err := in.Body.Expected.Check(present()); err != nil {
		return nil, err
	}
	hurt, err := s.Loop.Administer(ctx, engine.SetMode{Pool: in.Name, Mode: work.PoolMode(in.Body.Mode), By: callerFrom(ctx).String()})
	if err != nil {
		return nil, err
	}
	out := present()
	out.Affects = strings.Join(hurt, "\n")
	return respond(out, nil)
}

// poolShadow returns the estimate of what a pool would allocate in dynamic (GPU-sharing) mode.
func (s *poolAPI) poolShadow(_ context.Context, in *struct {
	Name string `path:"name" maxLength:"128"`
}) (*response[apitype.Shadow], error) {
	out, err := s.Loop.Shadow(in.Name)
	if err != nil {
		return nil, err
	}
	return respond(*out, nil)
}
