//go:build linux && cgo

package cudahelper

import (
	"runtime"

	"github.com/ebitengine/purego"
)

// open loads libcuda and looks up every function first, because calling a missing one would end the
// process. purego could do that without cgo too, but the binary would no longer be static (ADR 10).
func open() (*library, cudaVersion, error) {
	// dlerror's message belongs to the thread that failed, and purego reads it in a separate call.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	const name = "libcuda.so.1"
	h, err := purego.Dlopen(name, purego.RTLD_NOW|purego.RTLD_LOCAL)
	if err != nil {
		return nil, 0, refuse("NVIDIA's driver library cannot be loaded: %s; a driver of version 570 or later brings it", err)
	}
	lib := &library{}
	var v int32
	err = bindSymbol(h, &lib.version, "cuDriverGetVersion")
	if err == nil {
		if r := lib.version(&v); r != success {
			return nil, 0, refuse("%s does not report its version: %s", name, r)
		}
		if cudaVersion(v) < versionCheckpoint {
			return nil, 0, refuse("this driver serves CUDA %s: checkpointing GPU memory needs CUDA %s, which is driver 570", cudaVersion(v), versionCheckpoint)
		}
	}
	for _, f := range []struct {
		to   any
		name string
	}{
		{&lib.init, "cuInit"}, {&lib.deviceCount, "cuDeviceGetCount"}, {&lib.deviceUUID, "cuDeviceGetUuid_v2"}, {&lib.deviceTotal, "cuDeviceTotalMem_v2"},
		{&lib.state, "cuCheckpointProcessGetState"}, {&lib.lock, "cuCheckpointProcessLock"}, {&lib.checkpoint, "cuCheckpointProcessCheckpoint"},
		{&lib.restore, "cuCheckpointProcessRestore"}, {&lib.unlock, "cuCheckpointProcessUnlock"},
	} {
		if err == nil {
			err = bindSymbol(h, f.to, f.name)
		}
	}
	return lib, cudaVersion(v), err
}

// bindSymbol points a function variable at a function of the library.
func bindSymbol(library uintptr, to any, name string) error {
	at, err := purego.Dlsym(library, name)
	if err != nil {
		return refuse("libcuda.so.1 has no %s: checkpointing GPU memory needs driver 570 or later", name)
	}
	purego.RegisterFunc(to, at)
	return nil
}
