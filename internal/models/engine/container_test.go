package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestFindContainer(t *testing.T) {
	for command, want := range map[string]*Container{
		"sudo docker -H h container run --rm -d image": {CLI: []string{"sudo", "docker", "-H", "h"}, Detached: true, optionsAt: 6},
		"podman run -p 1:1 image -d":                   {CLI: []string{"podman"}, optionsAt: 2},
		"docker compose up":                            {CLI: []string{"docker"}},
		"docker ps":                                    nil,
		"uv run server":                                nil,
	} {
		unittest.Equal(t, command, FindContainer(strings.Fields(command)), want)
	}
	script := FindContainer([]string{"sh", "-c", "exec docker run image"})
	unittest.Equal(t, "script", script, &Container{CLI: []string{"docker"}})
	unittest.Equal(t, "a script can be labelled", script.Prepare(&Command{}, "l", "key"), false)
}

func TestContainerGetsDevicesAndKey(t *testing.T) {
	c := Command{Args: []string{"docker", "run", "image"}, Env: []string{"GPUPOOL_GPU_UUIDS=GPU-1"}}
	FindContainer(c.Args).Prepare(&c, "l", "key")
	unittest.Equal(t, "command", strings.Join(c.Args, " "), "docker run --label l -e CUDA_VISIBLE_DEVICES=GPU-1 -e API_KEY -e LLAMA_API_KEY -e VLLM_API_KEY image")
}
