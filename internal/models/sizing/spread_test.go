package sizing_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

func TestSpread(t *testing.T) {
	kind, _ := engine.Find("llama.cpp")
	for _, c := range []struct {
		gpus                 []int64 // All sizes are in GiB.
		weights, tooSmall    int64
		visible, flags, want string
	}{
		{[]int64{24, 24, 24}, 10, 0, "", "", "1 of 012"},
		{[]int64{24, 24, 24}, 36, 0, "", "", "2 of 012"},
		{[]int64{24, 24, 24}, 59, 0, "", "", "3 of 012"},
		{[]int64{24, 24, 24}, 99, 0, "1", "", "1 of 012"},
		{[]int64{24, 24, 24}, 10, 24, "", "", "2 of 012"},
		{[]int64{24, 24, 24}, 10, 0, "1,2", "-dev CUDA1", "1 of 2"},
		{[]int64{12, 8, 24}, 8, 0, "", "", "1 of 02"},
		{[]int64{12, 8, 24}, 0, 0, "", "", "1 of 2"},
		{[]int64{12, 8, 24}, 28, 0, "", "", "2 of 02"},
		{[]int64{12, 8, 24}, 5, 0, "2,1", "-ts 3,1", "2 of 21"},
		{[]int64{24}, 5, 0, "7", "-ts 1,1", "1 of 0"},
	} {
		var host []sizing.GPU
		for i, gib := range c.gpus {
			host = append(host, sizing.GPU{Index: i, Kind: fmt.Sprint(gib), TotalMiB: gib << 10, FreeMiB: gib << 10})
		}
		options := kind.Options(strings.Fields("llama-server -c 4096 "+c.flags), []string{"CUDA_VISIBLE_DEVICES=" + c.visible})
		spread := sizing.Input{Kind: kind, Options: options, Files: modelfile.Info{WeightsMiB: c.weights << 10, Layers: 40}}.Spread(host, c.tooSmall<<10)
		got := fmt.Sprint(spread.Count, " of ")
		for _, g := range spread.Among {
			got += fmt.Sprint(g.Index)
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestOnlyAContextThatWasAskedForTakesAnotherGPU(t *testing.T) {
	kind, _ := engine.Find("llama.cpp")
	files := modelfile.Describe(map[string]any{
		"head_dim": 128., "num_attention_heads": 32., "num_key_value_heads": 8., "num_hidden_layers": 36., "max_position_embeddings": 40960.,
	})
	files.WeightsMiB = 18 << 10
	host := []sizing.GPU{{TotalMiB: 24 << 10, FreeMiB: 24 << 10}, {Index: 1, TotalMiB: 24 << 10, FreeMiB: 24 << 10}}
	for flags, want := range map[string]int{"": 1, "-c 40960": 2} {
		in := sizing.Input{Kind: kind, Options: kind.Options(strings.Fields("llama-server "+flags), nil), Files: files}
		if got := in.Spread(host, 0).Count; got != want {
			t.Errorf("%q: got %d GPUs, want %d", flags, got, want)
		}
	}
}
