package doctor

import (
	"fmt"
	"testing"
	"testing/fstest"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The format of arcstats is that of kstat_seq_show_named in OpenZFS's module/os/linux/spl/spl-kstat.c.
func TestZFSCacheThatHidesRAM(t *testing.T) {
	for sizeGiB, want := range map[int64]string{
		0:  "ZFS is not in use",
		8:  "ZFS's cache holds 8 of 128 GiB of RAM",
		60: "echo 8589934592 | sudo tee /sys/module/zfs/parameters/zfs_arc_max",
	} {
		arcstats := fmt.Appendf(nil, "9 1 0x01 147 39984 1 2\nname type data\nc_min 4 %d\nsize 4 %d\n", int64(4)<<30, sizeGiB<<30)
		hc := &hostChecker{opts: Options{System: System{FS: fstest.MapFS{
			"proc/meminfo": {Data: []byte("MemTotal: 134217728 kB\n")}, "proc/spl/kstat/zfs/arcstats": {Data: arcstats},
		}}}}
		result := hc.checkZFS()
		unittest.Contains(t, "the result", fmt.Sprint(result), want)
		unittest.Equal(t, "it has a remedy", len(result.Fix) > 0, sizeGiB == 60)
	}
}
