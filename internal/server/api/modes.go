package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (s *poolAPI) setMode(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"128"`
	Body apitype.PoolMode
}) (*answer[apitype.Pool], error) {
	if _, err := s.host.Do(ctx, engine.SetMode{Pool: in.Name, Mode: work.PoolMode(in.Body.Mode), By: who(ctx).String()}); err != nil {
		return nil, err
	}
	var out apitype.Pool
	for _, p := range s.host.Pools(scopeOf(ctx)) {
		if p.Name == in.Name {
			out = p
		}
	}
	return answerOf(out, nil)
}

func (s *poolAPI) poolShadow(_ context.Context, in *struct {
	Name string `path:"name" maxLength:"128"`
}) (*answer[apitype.Shadow], error) {
	out, err := s.host.Shadow(in.Name)
	if err != nil {
		return nil, err
	}
	return answerOf(*out, nil)
}
