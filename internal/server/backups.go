package server

import (
	"context"

	"github.com/gpupool/gpupool/internal/server/backup"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// lead starts the backup socket and the leader's other services. They run until ctx ends.
func (s *Server) lead(ctx context.Context, h *loop.Host) error {
	j := s.loop.Journal
	if s.o.Config.Journal.Shared() { // gpupool backup reads a shared journal directly.
		j = nil
	}
	if err := backup.Serve(ctx, s.o.Config.Server.Data, j, s.modelsOf(h).FlushUsage); err != nil {
		s.o.Log.Warn("gpupool backup will need this server stopped", "err", err)
	}
	return s.begin(ctx, h)
}
