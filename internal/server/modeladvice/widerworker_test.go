package modeladvice

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWiderWorkerIsAnnounced(t *testing.T) {
	var big, chat, embed, elsewhere resolve.Model
	big.Name, chat.Name, embed.Name, elsewhere.Name = "big", "chat", "embed", "elsewhere"
	big.Scheduling.Workers.Request.GPUs, elsewhere.Scheduling.Workers.Pool = 2, "other"
	all := []*resolve.Model{&big, &chat, &embed, &elsewhere}
	worker := func(model string, gpus ...string) apitype.ModelGPU {
		return apitype.ModelGPU{Devices: gpus, Engines: []apitype.ModelEngine{{Model: model}}}
	}
	narrow := []apitype.ModelGPU{worker("embed", "0"), worker("chat", "1")}
	unittest.Contains(t, "on two GPUs", widerWorkerWarnings(&big, all, narrow, 2), "chat, embed")
	unittest.Contains(t, "the remedy", widerWorkerWarnings(&big, all, narrow, 3), "gpupool models load big")
	unittest.Equal(t, "on four GPUs", widerWorkerWarnings(&big, all, narrow, 4), nil)
	unittest.Equal(t, "a one-GPU model", widerWorkerWarnings(&chat, all, narrow, 2), nil)
	unittest.Equal(t, "with a wide worker", widerWorkerWarnings(&big, all, append(narrow, worker("chat", "2", "3")), 4), nil)
	unittest.Equal(t, "beside another pool", widerWorkerWarnings(&big, all, []apitype.ModelGPU{worker("elsewhere", "9")}, 2), nil)
}
