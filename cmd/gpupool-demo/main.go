// Command gpupool-demo holds the parts of `make demo` that a shell cannot do: it downloads a small language model,
// serves it, and sends requests to the model endpoint. It is not part of a release.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/lab/smollm"
)

const usage = `usage:
  gpupool-demo download DIR      download SmolLM2-135M-Instruct, from $HF_ENDPOINT if that is set
  gpupool-demo gguf DIR FILE     convert it for llama.cpp
  gpupool-demo engine DIR PORT   serve it on 127.0.0.1
  gpupool-demo load URL          send requests to all models of a gpupool server, with $GPUPOOL_TOKEN`

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "gpupool-demo:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 3 && args[0] == "engine" {
		return serveModel(args[1], args[2])
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, 20*time.Minute)
	defer cancel()
	switch {
	case len(args) == 2 && args[0] == "download":
		return smollm.Download(ctx, cmp.Or(os.Getenv("HF_ENDPOINT"), "https://huggingface.co"), args[1], os.Stdout)
	case len(args) == 3 && args[0] == "gguf":
		return convertModel(args[1], args[2])
	case len(args) == 2 && args[0] == "load":
		return runLoad(ctx, args[1], os.Getenv("GPUPOOL_TOKEN"), os.Stdout)
	}
	return errors.New(usage)
}

func convertModel(dir, path string) error {
	model, err := smollm.Load(dir)
	if err != nil {
		return err
	}
	return fsutil.WriteFile(path, model.GGUF(), 0o644)
}

func serveModel(dir, port string) error {
	model, err := smollm.Load(dir)
	if err != nil {
		return err
	}
	server := &http.Server{Addr: net.JoinHostPort("127.0.0.1", port), Handler: model.Handler(), ReadHeaderTimeout: time.Minute}
	return server.ListenAndServe()
}
