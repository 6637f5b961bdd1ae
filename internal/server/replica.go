package server

import (
	"cmp"
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/cluster"
	"github.com/gpupool/gpupool/internal/site"
)

// runReplica runs one of the servers that share a journal, until ctx ends or the journal is unusable.
func (s *Server) runReplica(ctx context.Context, shared journal.Shared) error {
	c := s.opts.Config
	member := cluster.New(cluster.Config{
		Journal:               shared,
		URL:                   cmp.Or(c.Journal.Advertise, s.address().URL),
		CA:                    c.Server.TLS.Cert,
		Lease:                 time.Duration(c.Journal.Lease),
		Log:                   s.opts.Log,
		Open:                  s.openLoop,
		FetchSecrets:          s.access.SyncSecretsAsLeader,
		Reconcile:             s.reconcile,
		StartServices:         s.lead,
		EndTerm:               func() { s.serving.Load().Save() },
		ResetSite:             s.resetSite,
		Handler:               s.handler,
		ReportRole:            s.metrics.SetRole,
		AwaitFirstLeader:      s.opts.Additional,
		OnlyLeaderWatchesSite: s.site.Reopen != nil,
	})
	s.drainer.member.Store(member)
	return s.serveHTTP(ctx, s.access.InjectAdminToken(member), member.URL, member.Alive, func(ctx context.Context) error {
		err := member.Run(ctx)
		if err != nil && s.drainer.open.Load() > 0 {
			s.opts.Log.Error("this server cannot go on, and exits after its open model requests", "err", err)
			s.Drain(ctx)
		}
		return err
	})
}

// resetSite makes a former leader forget what it has seen of the site, so that it can lead again.
func (s *Server) resetSite() error {
	if s.site.Reopen == nil {
		return nil
	}
	reopened, err := s.site.Reopen()
	if err == nil {
		s.site, s.loopConfig.Sites = reopened, map[string]site.Site{reopened.Name: reopened.Site}
	}
	return err
}
