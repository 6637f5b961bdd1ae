package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// roleMetrics holds the high-availability gauges.
type roleMetrics struct {
	leader, lagRecords, lagSeconds prometheus.Gauge
}

func (m *Metrics) newRole() roleMetrics {
	r := roleMetrics{
		leader: m.gauge("gpupool_leader", "1 if this server is the leader, 0 if it is a follower. A single server is always the leader.").WithLabelValues(),
		lagRecords: m.gauge("gpupool_journal_behind_records",
			"Replication lag of this server, in journal records; 0 on the leader.").WithLabelValues(),
		lagSeconds: m.gauge("gpupool_journal_behind_seconds",
			"Time since this server was last known to be caught up; 0 on the leader.").WithLabelValues(),
	}
	r.leader.Set(1)
	return r
}

// SetRole records whether this server is the leader and, for a follower, its replication lag.
func (m *Metrics) SetRole(isLeader bool, lagRecords uint64, lag time.Duration) {
	m.isFollower.Store(!isLeader)
	m.role.leader.Set(boolToFloat(isLeader))
	m.role.lagRecords.Set(float64(lagRecords))
	m.role.lagSeconds.Set(lag.Seconds())
}
