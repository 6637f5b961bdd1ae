package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

type object = map[string]any

// handler returns the routes of this mock of vLLM. The Python paths in this file refer to vLLM's source.
// It follows register_api_routers in entrypoints/launchers/api_server/routers.py.
func (e *engine) handler() (http.Handler, error) {
	routes := map[string]http.HandlerFunc{
		"GET /health":               func(http.ResponseWriter, *http.Request) {}, // also while asleep
		"GET /version":              func(w http.ResponseWriter, _ *http.Request) { reply(w, 200, object{"version": e.env.version}) },
		"GET /metrics":              e.handleMetrics,
		"GET /v1/models":            e.handleModels,
		"POST /v1/chat/completions": e.handleCompletion,
		"POST /v1/completions":      e.handleCompletion,
		"POST /v1/embeddings":       e.handleEmbeddings,
	}
	if envEnabled("VLLM_SERVER_DEV_MODE") {
		routes["POST /sleep"] = e.handleSleep
		routes["POST /wake_up"] = e.handleWake
		routes["POST /collective_rpc"] = e.handleRPC
		routes["POST /reset_prefix_cache"] = e.handleResetPrefixCache
		routes["GET /is_sleeping"] = func(w http.ResponseWriter, _ *http.Request) { reply(w, 200, object{"is_sleeping": e.sleeping()}) }
	}
	if envEnabled("VLLM_ALLOW_RUNTIME_LORA_UPDATING") { // entrypoints/serve/lora/api_router.py, attach_router
		routes["POST /v1/load_lora_adapter"] = e.handleLoadAdapter
		routes["POST /v1/unload_lora_adapter"] = e.handleUnloadAdapter
	}
	mux := http.NewServeMux()
	for pattern, h := range routes {
		mux.HandleFunc(pattern, h)
	}
	return e.authenticate(mux)
}

// authenticate adds two checks of the API key. vLLM's own covers only paths below /v1
// (entrypoints/serve/middleware/authenticate.py). gpupool's middleware, gpupool_guard, requires VLLM_API_KEY for every
// path except /health. This mock runs no Python, so it recognizes that middleware by name. As in vLLM, each
// --middleware must be on PYTHONPATH.
func (e *engine) authenticate(next http.Handler) (http.Handler, error) {
	envKey, guarded := os.Getenv("VLLM_API_KEY"), false
	for _, middleware := range e.opts.values["--middleware"] {
		module, err := importModule(middleware)
		if err != nil {
			return nil, err
		}
		guarded = guarded || module == "gpupool_guard"
	}
	keys := e.opts.values["--api-key"]
	if keys == nil && envKey != "" {
		keys = []string{envKey}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
		deniedByGuard := guarded && r.URL.Path != "/health" && key != envKey
		deniedByVLLM := keys != nil && strings.HasPrefix(r.URL.Path, "/v1") && !slices.Contains(keys, key)
		if deniedByGuard || deniedByVLLM {
			reply(w, http.StatusUnauthorized, object{"error": "Unauthorized"})
			return
		}
		next.ServeHTTP(w, r)
	}), nil
}

// importModule returns the module of a qualified name (resolve_obj_by_qualname in utils/import_utils.py).
func importModule(name string) (string, error) {
	module := strings.TrimSuffix(name, filepath.Ext(name))
	if !slices.ContainsFunc(filepath.SplitList(os.Getenv("PYTHONPATH")), func(dir string) bool { return exists(filepath.Join(dir, module+".py")) }) {
		return "", fmt.Errorf("ModuleNotFoundError: No module named '%s'", module)
	}
	return module, nil
}

func reply(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	json.NewEncoder(w).Encode(body) //nolint:errcheck,errchkjson // the client has left
}

func errorBody(status int, message string) object {
	return object{"error": object{"message": message, "type": strings.TrimSuffix(strings.ReplaceAll(http.StatusText(status), " ", ""), "Error") + "Error", "param": nil, "code": status}}
}

func refuse(w http.ResponseWriter, status int, message string) {
	reply(w, status, errorBody(status, message))
}

// coreFailed answers as _invoke_utility_method in v1/engine/core.py reports an exception.
func coreFailed(w http.ResponseWriter, method string, err error) {
	message := fmt.Sprintf("Call to %s method failed: %v", method, err)
	fmt.Fprintln(os.Stderr, "ERROR", message)
	refuse(w, http.StatusInternalServerError, message)
}

// decode reads a request, or responds with status 400 and returns false. Below /v1 the request must be declared as JSON
// (validate_json_request).
func decode(w http.ResponseWriter, r *http.Request, to any) bool {
	err := json.NewDecoder(r.Body).Decode(to)
	if strings.HasPrefix(r.URL.Path, "/v1") && !strings.HasPrefix(r.Header.Get("Content-Type"), "application/json") {
		err = errors.New("the media type must be application/json")
	}
	if err != nil {
		refuse(w, http.StatusBadRequest, err.Error())
	}
	return err == nil
}

// handleSleep and handleWake follow entrypoints/serve/dev/sleep/api_router.py.
func (e *engine) handleSleep(w http.ResponseWriter, r *http.Request) {
	level, err := strconv.Atoi(cmp.Or(r.URL.Query().Get("level"), "1"))
	mode := cmp.Or(r.URL.Query().Get("mode"), "abort")
	if err != nil || level < 0 || level > 2 || !slices.Contains([]string{"abort", "wait", "keep"}, mode) {
		refuse(w, http.StatusBadRequest, "level must be 0, 1 or 2, and mode abort, wait or keep")
		return
	}
	keepsHostCache := e.env.version != "0.33.0" && r.URL.Query().Get("reset_connector") == "false"
	if err := e.sleep(level, mode, !keepsHostCache); err != nil {
		coreFailed(w, "sleep", err)
		return
	}
	reply(w, 200, object{"status": "sleeping", "level": level})
}

func (e *engine) handleWake(w http.ResponseWriter, r *http.Request) {
	tags := r.URL.Query()["tags"]
	if err := cmp.Or(e.wake(tags), plantedError("wake")); err != nil {
		coreFailed(w, "wake_up", err)
		return
	}
	status := "awake"
	if e.sleeping() {
		status = "sleeping"
	}
	reply(w, 200, object{"status": status, "tags": tags})
}

// handleRPC follows entrypoints/serve/dev/rpc/api_router.py.
func (e *engine) handleRPC(w http.ResponseWriter, r *http.Request) {
	var call struct {
		Method string
		Kwargs struct {
			Path   string `json:"weights_path"`
			Loader string
		}
	}
	if !decode(w, r, &call) {
		return
	}
	if call.Method == "gpupool_copy_once" && e.extension == "gpupool_copyonce" { // It is known by its name, as the guard is.
		e.update(func() { e.copiesOnce = true })
		reply(w, 200, object{"results": slices.Repeat([]string{"on"}, len(e.ranks))})
		return
	}
	err := fmt.Errorf("Method '%s' is not implemented", call.Method) //nolint:staticcheck // vLLM's wording
	switch isTrial := call.Method == "gpupool_try_loader" && e.extension == "gpupool_copyonce"; {
	case isTrial && call.Kwargs.Loader == os.Getenv("STANDIN_WAKE_FAULT"): // model_executor/model_loader/weight_utils.py
		err = fmt.Errorf("ImportError: Please install %s", call.Kwargs.Loader)
	case isTrial || call.Method == "reload_weights":
		err = e.reload(call.Kwargs.Path)
	}
	if err != nil {
		coreFailed(w, "collective_rpc", err)
		return
	}
	reply(w, 200, object{"results": make([]any, len(e.ranks))})
}

// handleResetPrefixCache follows entrypoints/serve/dev/cache/api_router.py: while requests hold blocks
// it fails, with status 200.
func (e *engine) handleResetPrefixCache(w http.ResponseWriter, r *http.Request) {
	var success bool
	e.update(func() {
		success = e.running == 0 || r.URL.Query().Get("reset_running_requests") == "true"
		if success {
			clear(e.prefixes)
		}
		if r.URL.Query().Get("reset_external") == "true" {
			clear(e.hostPrefixes)
		}
	})
	reply(w, 200, object{"success": success})
}

// handleMetrics has no vllm: series with --disable-log-stats (v1/engine/async_llm.py, __init__).
func (e *engine) handleMetrics(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, `python_info{implementation="CPython"} 1.0`)
	if e.opts.enabled("--disable-log-stats") {
		return
	}
	e.writeMetrics(w)
}

// handleModels and the adapter handlers follow OpenAIServingModels in entrypoints/openai/models/serving.py.
func (e *engine) handleModels(w http.ResponseWriter, _ *http.Request) {
	var cards []object
	for _, name := range e.opts.servedNames() {
		cards = append(cards, object{"id": name, "object": "model", "owned_by": "vllm", "root": e.opts.model, "parent": nil, "max_model_len": e.maxModelLen})
	}
	e.mu.Lock()
	for name, path := range e.adapters {
		cards = append(cards, object{"id": name, "object": "model", "owned_by": "vllm", "root": path, "parent": e.opts.servedNames()[0]})
	}
	e.mu.Unlock()
	reply(w, 200, object{"object": "list", "data": cards})
}

type adapterRequest struct {
	Name    string `json:"lora_name"`
	Path    string `json:"lora_path"`
	InPlace bool   `json:"load_inplace"`
}

func (e *engine) adapterPath(name string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.adapters[name]
}

func (e *engine) handleLoadAdapter(w http.ResponseWriter, r *http.Request) {
	var req adapterRequest
	switch {
	case !decode(w, r, &req): // decode has sent the error.
	case req.Name == "" || req.Path == "":
		refuse(w, http.StatusBadRequest, "lora_name and lora_path are required")
	case slices.Contains(e.opts.servedNames(), req.Name):
		refuse(w, http.StatusBadRequest, fmt.Sprintf("The lora adapter '%s' conflicts with a served base model.", req.Name))
	case e.adapterPath(req.Name) != "" && !req.InPlace:
		refuse(w, http.StatusBadRequest, fmt.Sprintf("The lora adapter '%s' has already been loaded.", req.Name))
	default:
		switch err := e.loadAdapter(req.Name, req.Path); {
		case errors.Is(err, errNoAdapter):
			refuse(w, http.StatusNotFound, err.Error())
		case err != nil:
			coreFailed(w, "add_lora", err)
		default:
			fmt.Fprintf(w, "Success: LoRA adapter '%s' added", req.Name)
		}
	}
}

func (e *engine) handleUnloadAdapter(w http.ResponseWriter, r *http.Request) {
	var req adapterRequest
	switch {
	case !decode(w, r, &req): // decode has sent the error.
	case e.adapterPath(req.Name) == "":
		refuse(w, http.StatusNotFound, fmt.Sprintf("The lora adapter '%s' cannot be found.", req.Name))
	default:
		e.update(func() { delete(e.adapters, req.Name) })
		e.record("unload-adapter", req.Name)
		fmt.Fprintf(w, "Success: LoRA adapter '%s' removed", req.Name)
	}
}
