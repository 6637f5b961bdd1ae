// Command vllm stands in for `vllm serve` on the GPUs of the NVML mock. It follows vLLM's memory
// rules and HTTP protocol and computes nothing. Each rule names its source in vLLM, with paths below
// the vllm package of 0.35. It imports nothing from gpupool, so that it cannot share a mistake with it.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

func main() {
	env, err := readSettings()
	if err != nil {
		fmt.Fprintln(os.Stderr, "vllm stand-in:", err)
		os.Exit(2)
	}
	if len(os.Args) == 2 && (os.Args[1] == "--version" || os.Args[1] == "-v") {
		fmt.Println(env.version)
		return
	}
	opts, err := parseOptions(os.Args[1:], env.extensibleRelease())
	if err != nil {
		fmt.Fprintln(os.Stderr, "usage: vllm serve [model_tag] [options]\nvllm: error:", err)
		env.record(event{Kind: "failed", Detail: err.Error()})
		os.Exit(2)
	}
	e := &engine{env: env, opts: opts}
	e.die(e.serve())
}

// serve listens only once the engine is ready, as entrypoints/launchers/launcher.py does.
func (e *engine) serve() error {
	e.env.record(event{Kind: "start", Model: baseName(e.opts.model), Detail: strings.Join(os.Args[1:], " ")})
	handler, err := e.handler()
	if err != nil {
		return err
	}
	if err := cmp.Or(e.start(), plantedError("start")); err != nil {
		return err
	}
	listener, err := new(net.ListenConfig).Listen(context.Background(), "tcp", net.JoinHostPort(e.opts.text("--host", ""), e.opts.text("--port", "8000")))
	if err != nil {
		return fmt.Errorf("OSError: %w", err)
	}
	e.record("ready", listener.Addr().String())
	return (&http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}).Serve(listener)
}

// die ends the process as a failed engine core does: the cause comes first, and the API server's own
// long traceback buries it (v1/engine/utils.py, wait_for_engine_startup).
func (e *engine) die(cause error) {
	e.env.record(event{Kind: failureKind(cause), Model: baseName(e.opts.model), Detail: cause.Error()})
	api := fmt.Sprintf("(APIServer pid=%d) ", os.Getpid())
	frames := strings.Repeat(api+`  File "/usr/lib/python3/dist-packages/vllm/v1/engine/core_client.py", line 1, in __init__`+"\n", 60)
	fmt.Fprintf(os.Stderr, "(EngineCore pid=%d) %v\n%sTraceback (most recent call last):\n%s%sRuntimeError: Engine core initialization failed.\n",
		os.Getpid(), cause, api, frames, api)
	os.Exit(1)
}

// settings are the stand-in's own environment variables. README.md describes them.
type settings struct {
	version      string        // the vLLM release to imitate
	events       string        // file to which events are appended
	hub          string        // directory that replaces the Hugging Face Hub
	stall        string        // loading does not finish while this file exists
	throttle     string        // tokens are slow while this file exists
	shared       string        // directory through which engines contend for GPUs and host memory
	extraMiB     int64         // additional activation memory
	hostMiB      int64         // host memory for all engines together; 0 = unlimited
	shmMiB       int64         // free space in /dev/shm; 0 = unlimited
	startTime    time.Duration // to load the weights
	tokenTime    time.Duration // to generate one token
	switchTime   time.Duration // to sleep and wake, or to reload the weights
	reloadPerGiB time.Duration // to read the weights again
}

func readSettings() (s settings, err error) {
	s = settings{
		version: cmp.Or(os.Getenv("STANDIN_VERSION"), "0.35.0"),
		events:  os.Getenv("STANDIN_EVENTS"), hub: os.Getenv("STANDIN_HUB"),
		stall: os.Getenv("STANDIN_STALL"), throttle: os.Getenv("STANDIN_THROTTLE"), shared: os.Getenv("STANDIN_SHARED"),
	}
	if s.version != "0.33.0" && s.version != "0.35.0" && s.version != "0.36.0" {
		return s, fmt.Errorf("STANDIN_VERSION is %q: use 0.33.0, 0.35.0 or 0.36.0", s.version)
	}
	for name, n := range map[string]*int64{"STANDIN_EXTRA_MIB": &s.extraMiB, "STANDIN_HOST_MIB": &s.hostMiB, "STANDIN_SHM_MIB": &s.shmMiB} {
		if *n, err = strconv.ParseInt(cmp.Or(os.Getenv(name), "0"), 10, 64); err != nil {
			return s, fmt.Errorf("%s: %w", name, err)
		}
	}
	for name, d := range map[string]*time.Duration{
		"STANDIN_RELOAD_PER_GIB": &s.reloadPerGiB, "STANDIN_START_TIME": &s.startTime, "STANDIN_TOKEN_TIME": &s.tokenTime, "STANDIN_SWITCH_TIME": &s.switchTime,
	} {
		if *d, err = time.ParseDuration(cmp.Or(os.Getenv(name), "0")); err != nil {
			return s, fmt.Errorf("%s: %w", name, err)
		}
	}
	return s, nil
}

// extensibleRelease reports whether the release has the extensible KV cache, which came with 0.34.
func (s settings) extensibleRelease() bool { return s.version != "0.33.0" }

// event is a line of the file STANDIN_EVENTS, from which tests learn what engines really did.
type event struct {
	PID    int    `json:"pid"`
	Kind   string `json:"kind"`
	Model  string `json:"model"`
	Detail string `json:"detail,omitempty"`
}

func (s settings) record(ev event) {
	ev.PID = os.Getpid()
	if ev.Kind != "failed" && ev.Kind != "oom" { // failures are logged in vLLM's form
		fmt.Fprintln(os.Stderr, "INFO", ev.Kind, ev.Model, ev.Detail)
	}
	if s.events == "" {
		return
	}
	f, err := os.OpenFile(s.events, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		err = cmp.Or(json.NewEncoder(f).Encode(ev), f.Close())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "vllm stand-in:", err)
		os.Exit(2)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path) //nolint:gosec // paths are its user's own
	return err == nil
}

func envEnabled(name string) bool {
	v := strings.ToLower(os.Getenv(name))
	return v == "1" || v == "true"
}
