package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLlamaDevicesKeepTheirMeaning(t *testing.T) {
	for _, c := range []struct{ flags, used, launched string }{
		{"-m CUDA1.gguf", "[]", "-m CUDA1.gguf"},
		{"--device CUDA1", "[1]", "--device CUDA0"},
		{"-dev CUDA2,CUDA0 -ts 3,1 -mg 1", "[0 2]", "-dev CUDA1,CUDA0 -ts 3,1 -mg 1"},
		{"--device=CUDA1 -devd CUDA2", "[1 2]", "--device=CUDA0 -devd CUDA1"},
		{"-ts 0,3,1", "[1 2]", "-ts 3,1"},
		{"-ts 1,0,0 -ot exps=CUDA2", "[0 2]", "-ts 1,0 -ot exps=CUDA1"},
		{"-sm none -mg 2", "[2]", "-sm none -mg 0"},
		{"-ot exps=CUDA1", "[]", "-ot exps=CUDA1"},
		{"-ts x,-1 -dev", "[]", "-ts x,-1 -dev"},
	} {
		command := strings.Fields("llama-server " + c.flags)
		unittest.Equal(t, c.flags, fmt.Sprint(llamaCPP().Options(command, nil).GPUs.Used), c.used)
		launched, _ := llamaCPP().Prepare(Command{Args: command}, Setup{})
		unittest.Equal(t, c.flags, strings.Join(launched.Args[1:], " "), c.launched)
	}
}

func TestVisibleGPUs(t *testing.T) {
	for launcher, want := range map[string]string{
		"env CUDA_VISIBLE_DEVICES=2,0": "[2 0]", "docker run --gpus all image": "[]", "docker run --gpus 2 image": "[0 1]",
		`docker run --gpus "device=1,2" image`: "[1 2]", "docker run --gpus device=1,2 -e CUDA_VISIBLE_DEVICES=1 image": "[2]",
	} {
		unittest.Equal(t, launcher, fmt.Sprint(llamaCPP().Options(strings.Fields(launcher+" llama-server -m m"), nil).GPUs.Visible), want)
	}
}
