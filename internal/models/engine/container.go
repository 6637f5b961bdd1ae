package engine

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// Container describes a command that starts its engine through docker, podman or nerdctl. The engine's
// processes are then not the command's children, and do not end with it.
type Container struct {
	CLI      []string // the client with its launcher and global options, such as "sudo docker -H …"
	Detached bool     // the client exits at once, because of -d

	optionsAt int // where options of "run" can be inserted into the command; 0 if nowhere
}

// FindContainer returns nil unless the command starts a container, directly or in a "sh -c" script.
func FindContainer(command []string) *Container {
	words := command
	script := IsScript(command) && len(command) > 2
	if script {
		words = strings.Fields(command[2])
	}
	// Find the client and then its verb. A word with "=", as in CLI=/usr/bin/docker, is not the client.
	for clientAt, word := range words {
		if !slices.Contains([]string{"docker", "podman", "nerdctl"}, filepath.Base(word)) || strings.Contains(word, "=") {
			continue
		}
		verbAt := slices.IndexFunc(words[clientAt:], func(w string) bool { return w == "run" || w == "start" || w == "compose" })
		if verbAt < 0 {
			return nil
		}
		verbAt += clientAt
		c := &Container{CLI: slices.Clone(words[:verbAt])}
		switch {
		case script: // Its other words may need a shell to be understood.
			c.CLI = []string{word}
		case words[verbAt] == "run":
			c.optionsAt = verbAt + 1
			c.Detached = isDetached(words[verbAt+1:])
		}
		if c.CLI[len(c.CLI)-1] == "container" { // "docker container run" is the long form of "docker run".
			c.CLI = c.CLI[:len(c.CLI)-1]
		}
		return c
	}
	return nil
}

// isDetached looks for -d among the options of "run". They end at the image, which is the first word that
// neither is an option nor follows one that may take a value.
func isDetached(args []string) bool {
	// These options take no value.
	switches := []string{"--rm", "--init", "-i", "-t", "-it", "--privileged", "--replace", "--read-only"}
	for i, word := range args {
		switch {
		case slices.Contains([]string{"-d", "--detach", "--detach=true", "-dit", "-itd", "-dt", "-di"}, word):
			return true
		case isOption(word): // Skip any other option.
		case i == 0 || !isOption(args[i-1]) || strings.Contains(args[i-1], "=") || slices.Contains(switches, args[i-1]):
			return false // The previous word does not expect a value, so this one is the image.
		}
	}
	return false
}

// Prepare labels the container so that it can be found and removed, confines it to the worker's GPUs,
// and passes it the API key. It reports false if the command has no place for options.
func (c *Container) Prepare(command *Command, label, key string) bool {
	if c.optionsAt == 0 {
		return false
	}
	options := []string{"--label", label}
	if devices := program.Getenv(command.Env, "GPUPOOL_GPU_UUIDS"); devices != "" {
		options = append(options, "-e", "CUDA_VISIBLE_DEVICES="+devices)
	}
	for _, name := range []string{"API_KEY", "LLAMA_API_KEY", "VLLM_API_KEY"} { // By name, so that ps does not show the key.
		command.Env = append(command.Env, name+"="+key)
		options = append(options, "-e", name)
	}
	command.Args = slices.Insert(command.Args, c.optionsAt, options...)
	return true
}
