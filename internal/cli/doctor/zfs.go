package doctor

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// checkZFS warns if ZFS's cache, the ARC, holds more than an eighth of the RAM beyond its minimum. The kernel leaves it
// out of MemAvailable (OpenZFS issue 10255), so gpupool cannot give that memory to sleeping models or parked tasks.
func (hc *hostChecker) checkZFS() Result {
	arc := map[string]int64{}
	for line := range strings.Lines(hc.readFile("proc/spl/kstat/zfs/arcstats")) {
		if f := strings.Fields(line); len(f) == 3 { // the name, the type and the value
			arc[f[0]], _ = strconv.ParseInt(f[2], 10, 64)
		}
	}
	size, total := arc["size"], hostmem.TotalMiB(hc.opts.System.FS)<<20
	if size == 0 || total == 0 {
		return skip("ZFS is not in use")
	}
	if size-arc["c_min"] <= total/8 {
		return ok("ZFS's cache holds %d of %d GiB of RAM", size>>30, total>>30)
	}
	limit := arc["c_min"] + total/32 // ZFS ignores a maximum that is not above its minimum.
	return warn("ZFS's cache holds %d of %d GiB of RAM, which counts as used: sleeping models and parked tasks cannot have it", size>>30, total>>30).
		withFix(fmt.Sprintf("echo %d | sudo tee /sys/module/zfs/parameters/zfs_arc_max", limit),
			fmt.Sprintf("echo 'options zfs zfs_arc_max=%d' | sudo tee -a /etc/modprobe.d/zfs.conf    # for later boots; rebuild the initramfs if it loads ZFS", limit))
}
