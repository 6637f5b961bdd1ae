package engine

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLoadersThatKeepReloads(t *testing.T) {
	for _, c := range []struct {
		options string
		want    FastLoader
		tested  bool
	}{
		{"--load-format instanttensor", FastLoader{InstantTensor, 128}, true},
		{"--load_format=fastsafetensors -tp 1", FastLoader{fastSafetensors, 256}, true},
		{"--load-f InstantTensor", FastLoader{InstantTensor, 128}, true},
		{"--load-format instanttensor --load-format auto", FastLoader{}, true},
		{"--load-format instanttensor -tp 2", FastLoader{}, false},
		{"--load-format fastsafetensors -dp 2", FastLoader{}, false},
		{"--load-form dummy", FastLoader{}, false},
	} {
		command := strings.Fields("vllm serve m " + c.options)
		o := vLLM().Options(command, nil)
		copiesOnce := copyOnceObstacle(parseFlags(command, vLLM().isProgram), "") == ""
		unittest.Equal(t, c.options, o.FastLoader, c.want)
		unittest.Equal(t, c.options, []bool{o.CanRestOnDisk, o.EngineSharingKey != "", copiesOnce}, slices.Repeat([]bool{c.tested}, 3))
	}
}

func TestFastLoaderIsBoundedOrReplaced(t *testing.T) {
	for _, c := range []struct {
		launch, depth string
		hostMiB       int64
	}{
		{"/absent/vllm serve", "16", 128},
		{"docker run vllm/vllm-openai", "16", 128},
		{"docker run -e INSTANTTENSOR_IO_DEPTH=64 vllm/vllm-openai", "64", 512},
	} {
		command := Command{Args: strings.Fields(c.launch + " /m --load-format=instanttensor")}
		for _, prepare := range []func(Command, Setup) (Command, error){vLLM().Prepare, vLLM().PrepareCall} {
			got, err := prepare(command, Setup{})
			unittest.Contains(t, c.launch, err, "")
			unittest.Equal(t, c.launch, got.getenv(ioDepthVariable), c.depth)
			unittest.Equal(t, c.launch, got.FastLoader.HostMiB, c.hostMiB)
			unittest.Equal(t, "its share of the free memory", got.getenv("INSTANTTENSOR_MAX_FREE_MEM_USAGE"), "1")
			unittest.Equal(t, "its least buffer", parseCount(got.getenv("INSTANTTENSOR_BUFFER_SIZE")), c.hostMiB<<20)
			unittest.Equal(t, "passed to a container", slices.Contains(got.Args, ioDepthVariable), got.Args[0] == "docker")

			got, err = prepare(command, Setup{DefaultLoader: true})
			unittest.Contains(t, c.launch, err, "")
			unittest.Equal(t, c.launch, parseFlags(got.Args, vLLM().isProgram).value(vllmLoaderFlag), DefaultLoader)
			unittest.Equal(t, c.launch, got.FastLoader, FastLoader{})
		}
	}
}
