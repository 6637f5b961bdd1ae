package main

import (
	"errors"
	"os"
)

// These faults are planted, to see what a report makes of them. STANDIN_FAULT chooses one.

// plantedError returns the error of a start or a wake, in the words of PyTorch and of vLLM's allocator.
func plantedError(stage string) error {
	if os.Getenv("STANDIN_FAULT") != stage {
		return nil
	}
	return map[string]error{
		"start": errors.New("RuntimeError: CUDA error: no kernel image is available for execution on the device"),
		"wake":  errors.New("CUDA Error: invalid argument at /workspace/csrc/cumem_allocator.cpp:151"),
	}[stage]
}

// hasStaleCache reports whether a long answer comes out wrong, as if a wake had mapped a part of the KV cache wrongly. The
// short requests with which gpupool checks a wake and a pause do not reach that part.
func (s *sequence) hasStaleCache(limit int64) bool {
	return os.Getenv("STANDIN_FAULT") == "swap" && s.wakes > 0 && limit > shortCopy
}
