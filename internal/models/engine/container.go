package engine

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/shell"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Container describes a command that starts its engine through docker, podman or nerdctl. The engine's
// processes are then not the command's children, and do not end with it.
type Container struct {
	CLI []string // the client with its launcher and global options, such as "sudo docker -H …"

	// Image is "" if the command has no place for gpupool's options, as with docker compose or inside sh -c.
	Image string

	clientAt int      // in CLI
	run      flags    // the options of "run", each with at most one value
	args     []string // the words after the image
}

var (
	// runSwitch matches the options of docker run and podman run that take no value.
	runSwitch = lazyregexp.New(`^(-[ditqP]+|--(rmi?|init|detach|interactive|tty|quiet|privileged|publish-all|replace|read-only(-tmpfs)?|` +
		`no-\w+|oom-kill-disable|sig-proxy|disable-content-trust|use-api-socket|env-host|http-proxy|tls-verify))$`)

	// commandSeparator matches a shell script up to its last command.
	commandSeparator = lazyregexp.New(`(?s)^(.*(&&|;|[^\\]\n))?\s*`)
)

// FindContainer returns nil unless the command starts a container, directly or in a script.
func FindContainer(command []string) *Container {
	if call, wrapped := ScriptCall(command); call != "" {
		command = wrapped
	}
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
		c := &Container{CLI: slices.Clone(words[:verbAt]), clientAt: clientAt}
		switch {
		case script: // Its other words may need a shell to be understood.
			c.CLI = []string{word}
		case words[verbAt] == "run":
			c.parseRun(words[verbAt+1:])
		}
		if c.CLI[len(c.CLI)-1] == "container" { // "docker container run" is the long form of "docker run".
			c.CLI = c.CLI[:len(c.CLI)-1]
		}
		return c
	}
	return nil
}

func (c *Container) parseRun(words []string) {
	for len(words) > 1 && isOption(words[0]) {
		word := words[0]
		words = words[1:]
		name, value, joined := strings.Cut(word, "=")
		if runSwitch().MatchString(name) {
			c.run.options = append(c.run.options, flag{name: word})
			continue
		}
		if short := strings.TrimLeft(word[1:], "dit"); word[1] != '-' { // as in -p80:80 or -dp 80:80
			name, value, joined = "-"+short[:1], strings.TrimPrefix(short[1:], "="), len(short) > 1
		}
		if !joined {
			value, words = words[0], words[1:]
		}
		c.run.options = append(c.run.options, flag{name, []string{value}})
	}
	if len(words) > 0 {
		c.Image, c.args = words[0], words[1:]
	}
}

// Client returns the command that reaches the container's daemon. A known engine gets its key and its settings in
// variables, which sudo would drop, so its user must have access without sudo.
func (c *Container) Client(k Kind) []string {
	if k.IsKnown() && slices.Contains(c.CLI, "sudo") {
		return c.CLI[c.clientAt:]
	}
	return c.CLI
}

// Name is the name that the user's command gives the container, or "".
func (c *Container) Name() string { return c.run.value("--name") }

// env returns the variables that the command sets in the container. hostEnv has the values for a bare "-e NAME".
func (c *Container) env(hostEnv []string) (env []string) {
	for _, o := range c.run.options {
		if entry := first(o.values); o.matches("-e", "--env") {
			if !strings.Contains(entry, "=") {
				entry += "=" + program.Getenv(hostEnv, entry)
			}
			env = append(env, entry)
		}
	}
	return env
}

// engineCommand returns the command that runs in the container, if its engine is of kind k. The first implied words
// of it come from the entry point. The words after the image are launcher, followed by the rest of the command.
func (c *Container) engineCommand(k Kind) (command []string, implied int, launcher []string) {
	entrypoint := strings.Fields(c.run.value("--entrypoint"))
	command = slices.Concat(entrypoint, c.args)
	if IsScript(command) && len(command) == 3 && len(c.args) > 1 { // as in bash -c "pip install x && vllm serve m"
		script := strings.TrimSpace(command[2])
		setup := commandSeparator().FindString(script)
		last, err := shell.Fields(strings.TrimPrefix(script[len(setup):], "exec "), func(name string) string {
			return program.Getenv(append(c.env(nil), "PORT=$PORT"), name)
		})
		// The value of any variable that the command does not set is known only inside the container.
		known := err == nil
		os.Expand(script[len(setup):], func(name string) string {
			known = known && (name == "PORT" || program.Getenv(c.env(nil), name) != "")
			return ""
		})
		if known {
			return last, 0, append(slices.Clone(c.args[:len(c.args)-1]), setup+`exec env "$@"`, "sh")
		}
	} else if findProgram(command, k.isProgram) < 0 {
		entrypoint = k.entrypoint
		if first(c.args) == "serve" {
			entrypoint = []string{k.Program}
		}
	}
	return slices.Concat(entrypoint, c.args), len(entrypoint), nil
}

// runs reports whether the container's engine is of kind k: its command says so, or it passes a model to the entry
// point of an image that is named after the engine.
func (c *Container) runs(k Kind) bool {
	command, implied, launcher := c.engineCommand(k)
	if launcher == nil && findProgram(slices.Concat(c.run.last("--entrypoint"), c.args), k.isProgram) < 0 {
		word := first(command[implied:])
		// Any other word is probably a program, which need not pass gpupool's options on.
		isArgument := word == "" || isOption(word) || strings.Contains(word, "/") && !containsAny(word, ".sh", ".py", "bin/")
		if !isArgument || c.run.has("--entrypoint") || ImageKind(c.Image) != k.Name {
			return false
		}
	}
	return k.serves(command, c.env(nil))
}

// ImageKind returns the kind of engine after which an image is named, or "".
func ImageKind(image string) string {
	plain := strings.NewReplacer(".", "", "-", "", "_", "").Replace
	return first(NamesWhere(func(k Kind) bool { return k.IsKnown() && containsAny(plain(image), plain(k.Name), plain(k.Program)) }))
}

// The sides of a mount.
const onHost, inContainer = 0, 1

// translate maps a path from one side of the container's mounts to the other. It returns "" if none covers it.
func (c *Container) translate(path string, from int) (translated string) {
	longest := 0
	for _, o := range c.run.options {
		var sides []string
		if value := first(o.values); o.matches("-v", "--volume") {
			sides = strings.Split(value, ":")
		} else if o.matches("--mount") {
			field := func(key string) string { return program.Getenv(strings.Split(value, ","), key) }
			sides = []string{field("source") + field("src"), field("target") + field("dst") + field("destination")}
		}
		if len(sides) < 2 {
			continue
		}
		if rest, err := filepath.Rel(sides[from], path); err == nil && filepath.IsLocal(rest) && len(sides[from]) > longest {
			translated, longest = filepath.Join(sides[1-from], rest), len(sides[from])
		}
	}
	return translated
}

// PathInside returns the path at which the container sees a file of the host.
func (c *Container) PathInside(path string) string { return cmp.Or(c.translate(path, onHost), path) }
