package lease

import (
	"context"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
)

// deviceNumbers returns the CUDA device indices of a lease's GPUs on this machine. It returns nil if an index might
// select the wrong GPU, or if GPUPOOL_VISIBLE_DEVICES is "uuids".
func deviceNumbers(ctx context.Context, api *client.Client, l apitype.Lease) (numbers []int) {
	if os.Getenv("GPUPOOL_VISIBLE_DEVICES") == "uuids" || len(l.Members) != 1 {
		return nil
	}
	order, hasDriver := gpusByBus(os.DirFS("/"), func(node string) bool { return unix.Access(node, unix.R_OK|unix.W_OK) == nil })
	if !hasDriver { // fake GPUs, or WSL2
		for g, err := range api.GPUs(ctx, client.GPUQuery{Host: l.Members[0].Host}) {
			if err != nil {
				return nil
			}
			order = append(order, g.ID)
		}
	}
	for _, uuid := range l.Devices {
		numbers = append(numbers, slices.Index(order, uuid))
	}
	if slices.Contains(numbers, -1) { // such as a MIG instance
		return nil
	}
	return numbers
}

// gpusByBus lists the UUIDs of this machine's GPUs in PCI bus order, and reports whether NVIDIA's kernel driver is
// loaded. The list is empty if any GPU cannot be opened, as when the server's nvidia.lock option restricts the device
// files. CUDA skips such GPUs, so the numbering could change before the program starts.
func gpusByBus(root fs.FS, canOpen func(node string) bool) (uuids []string, hasDriver bool) {
	files, _ := fs.Glob(root, "proc/driver/nvidia/gpus/*/information") // named by PCI address, and sorted
	for _, file := range files {
		b, _ := fs.ReadFile(root, file) // Without the minor number, canOpen fails below.
		fields := map[string]string{}
		for line := range strings.Lines(string(b)) {
			name, value, _ := strings.Cut(line, ":")
			fields[name] = strings.TrimSpace(value)
		}
		if !canOpen("/dev/nvidia" + fields["Device Minor"]) {
			return nil, true
		}
		uuids = append(uuids, fields["GPU UUID"])
	}
	return uuids, len(files) > 0
}
