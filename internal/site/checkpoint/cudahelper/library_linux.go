//go:build linux && cgo

package cudahelper

import (
	"reflect"
	"runtime"

	"github.com/ebitengine/purego"
)

// open loads the checkpoint functions of libcuda, and returns the driver's CUDA version.
func open() (*library, cudaVersion, error) {
	lib := &library{}
	err := bindLibrary(lib)
	if lib.Version == nil { // Not even the version can be read. Otherwise lib may be partly bound.
		return nil, 0, err
	}
	// Check the version before returning err: for an old driver it gives a clearer message than a missing symbol.
	var v cudaVersion
	if r := lib.Version(&v); r != success {
		return nil, 0, refuse("libcuda.so.1 does not report its version: %s", r)
	}
	if v < versionCheckpoint {
		return nil, 0, refuse("this driver serves CUDA %s: checkpointing GPU memory needs CUDA %s, which is driver 570",
			v, versionCheckpoint)
	}
	return lib, v, err
}

// bindLibrary loads libcuda, and fills in functions, a pointer to a struct of func fields. It binds each field to the
// symbol in its "c" tag, in order, and stops at the first missing symbol. All are resolved up front, because calling a
// missing one would crash the process.
//
// This file is built only with cgo. purego also works without it, but that binary would no longer be static (ADR 10).
func bindLibrary(functions any) error {
	// dlerror's message belongs to the thread that failed, and purego reads it in a separate call.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	handle, err := purego.Dlopen("libcuda.so.1", purego.RTLD_NOW|purego.RTLD_LOCAL)
	if err != nil {
		return refuse("NVIDIA's driver library cannot be loaded: %s; install driver 570 or later", err)
	}
	for field, function := range reflect.ValueOf(functions).Elem().Fields() {
		symbol := field.Tag.Get("c")
		address, err := purego.Dlsym(handle, symbol)
		if err != nil {
			return refuse("libcuda.so.1 has no %s: checkpointing GPU memory needs driver 570 or later", symbol)
		}
		purego.RegisterFunc(function.Addr().Interface(), address)
	}
	return nil
}
