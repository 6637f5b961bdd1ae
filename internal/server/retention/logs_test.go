package retention

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// logsOf is count logs of one size.
type logsOf struct {
	tenant     string
	count, mib int64
	ended      bool
}

func (s *store) addLogs(l logsOf) {
	for range l.count {
		s.tasks = append(s.tasks, Task{Owner: protocol.Owner{Tenant: l.tenant}, Ended: l.ended})
		for at := int64(0); at < l.mib; at += tasklog.SegmentMiB {
			s.write(s.RunDir, fmt.Sprintf("%d.1.0/log-%d", len(s.tasks), at<<20), min(tasklog.SegmentMiB, l.mib-at)<<20, 0)
		}
	}
}

func (s *store) logsMiB() (sum int64) {
	for i := range s.tasks {
		sum += tasklog.Size(fmt.Sprintf("%s/%d.1.0", s.RunDir, i+1)) >> 20
	}
	return sum
}

func TestLogsAreRestrictedBeforeTheDiskIsShort(t *testing.T) {
	s := newStore(t)
	s.addLogs(logsOf{"ann", 7, 55, false})
	s.addLogs(logsOf{"bob", 1, 100, false})
	s.Tenants = func() map[string]work.Tenant {
		return map[string]work.Tenant{"ann": {Name: "ann"}, "bob": {Name: "bob"}}
	}
	s.Disk = func() tasklog.Disk { return tasklog.Disk{Size: 2000 << 20, Free: (2000 - s.logsMiB()) << 20} }
	_, err := s.ShortenLogs(func(held []string) { t.Errorf("%v are held", held) })
	unittest.Equal(t, "the error", err, nil)
	unittest.Equal(t, "MiB of logs", s.logsMiB(), 485)
	links, _ := filepath.Glob(s.RunDir + "/[1-7].1.0/.keep-fre?")
	all, _ := filepath.Glob(s.RunDir + "/*/.keep-fre?")
	unittest.Equal(t, "ann's restricted logs, and everybody's", fmt.Sprint(len(links), len(all)), "7 7")
}

// The disk has 2,000 MiB, so its reserve is 200.
func TestTheTenantWithMostLogsPays(t *testing.T) {
	for name, c := range map[string]struct {
		logs     []logsOf
		otherMiB int64
		tenants  string // those with a star are held
		held     string
		lost     string // the positions in logs
		freeMiB  int64  // at least
	}{
		"there is room":               {logs: []logsOf{{"ann", 26, 55, true}}, tenants: "ann bob"},
		"room has been made":          {logs: []logsOf{{"ann", 26, 55, true}}, tenants: "ann* bob"},
		"a hold comes before a loss":  {logs: []logsOf{{"ann", 24, 55, true}, {"ann", 4, 55, false}, {"bob", 1, 100, false}}, tenants: "ann bob", held: "ann"},
		"short running logs":          {logs: []logsOf{{"ann", 4, 55, true}, {"ann", 28, 55, false}, {"bob", 1, 150, false}}, tenants: "ann bob", held: "ann", lost: "1", freeMiB: 268},
		"a long log goes first":       {logs: []logsOf{{"ann", 3, 55, false}, {"ann", 1, 1700, false}}, tenants: "ann bob", held: "ann", lost: "1", freeMiB: 300},
		"a sole tenant":               {logs: []logsOf{{"ann", 1, 1790, false}}, tenants: "ann default", held: "ann"},
		"ended logs before another's": {logs: []logsOf{{"ann", 1, 1400, true}, {"bob", 1, 450, false}}, tenants: "ann bob", held: "ann", lost: "0", freeMiB: 200},
		"short ended logs stay":       {logs: []logsOf{{"ann", 30, 55, true}, {"bob", 1, 300, false}}, tenants: "ann bob", held: "ann", lost: "1", freeMiB: 100},
		"two heavy tenants":           {logs: []logsOf{{"ann", 14, 55, true}, {"bob", 15, 55, true}}, tenants: "ann* bob", held: "ann bob"},
		"one has cleaned up":          {logs: []logsOf{{"ann", 2, 55, true}, {"bob", 27, 55, true}}, tenants: "ann* bob", held: "bob"},
		"other data fills the disk":   {logs: []logsOf{{"ann", 3, 55, false}}, otherMiB: 1830, tenants: "ann bob"},
		"a sole tenant's other data":  {logs: []logsOf{{"ann", 3, 55, true}, {"ann", 3, 55, false}}, otherMiB: 1550, tenants: "ann* default"},
		"the same beside another":     {logs: []logsOf{{"ann", 6, 55, true}}, otherMiB: 1550, tenants: "ann bob", held: "ann"},
		"the same beside an admin":    {logs: []logsOf{{"ann", 6, 55, true}, {"default", 1, 1, true}}, otherMiB: 1550, tenants: "ann default", held: "ann"},
		"a removed tenant's logs":     {logs: []logsOf{{"eve", 30, 55, true}, {"ann", 1, 55, false}}, tenants: "ann bob"},
		"the models' logs":            {logs: []logsOf{{"models", 30, 55, false}, {"ann", 1, 55, false}}, tenants: "ann models"},
	} {
		s, tenants, held := newStore(t), map[string]work.Tenant{}, []string{}
		for word := range strings.FieldsSeq(c.tenants) {
			tenant, isHeld := strings.CutSuffix(word, "*")
			if tenants[tenant] = (work.Tenant{Name: tenant, FillsDisk: isHeld}); isHeld {
				held = append(held, tenant)
			}
		}
		for _, l := range c.logs {
			s.addLogs(l)
		}
		s.Tenants = func() map[string]work.Tenant { return tenants }
		s.Disk = func() tasklog.Disk {
			return tasklog.Disk{Size: 2000 << 20, Free: (2000 - c.otherMiB - s.logsMiB()) << 20}
		}
		_, err := s.ShortenLogs(func(tenants []string) { held = tenants })
		unittest.Equal(t, name+": the error", err, nil)
		unittest.Equal(t, name+": held", strings.Join(held, " "), c.held)
		unittest.Equal(t, name+": enough is free", s.Disk().Free>>20 >= c.freeMiB, true)
		lost, first := "", 0
		for i, l := range c.logs {
			var mib int64
			for task := range int(l.count) {
				dir := fmt.Sprintf("%s/%d.1.0", s.RunDir, first+task+1)
				mib += tasklog.Size(dir) >> 20
				_, err := os.Readlink(filepath.Join(dir, ".keep-free"))
				unittest.Equal(t, name+": a log is restricted", err == nil, !l.ended && strings.Contains(c.held, l.tenant))
			}
			if first += int(l.count); mib < l.count*l.mib {
				lost += fmt.Sprint(i)
			}
		}
		unittest.Equal(t, name+": the logs that lost output", lost, c.lost)
	}
}
