package main

import (
	"hash/crc32"
	"os"
	"syscall"
)

// With STANDIN_REAL_MEMORY, an engine uses the page cache and shared memory as vLLM does, so that the real kernel accounts
// for them. The weights should then be small.

// buffersPercent is what a sleep copies beside the weights. vLLM also copies its runtime buffers
// (device_allocator/sleep_mode_backend.py). The source does not give their size, so this is our choice.
const buffersPercent = 8

// loadRealWeights maps one file after the other and reads every page, as safetensors_weights_iterator in
// model_executor/model_loader/weight_utils.py does. The pages stay in the page cache.
func (e *engine) loadRealWeights(m *model) {
	if !envEnabled("STANDIN_REAL_MEMORY") {
		return
	}
	for _, name := range m.weightFiles {
		if err := readMapped(name); err != nil {
			e.die(err)
		}
	}
}

func readMapped(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	data, err := syscall.Mmap(int(f.Fd()), 0, int(info.Size()), syscall.PROT_READ, syscall.MAP_PRIVATE)
	if err != nil {
		return err
	}
	for page := 0; page < len(data); page += os.Getpagesize() {
		crc32.ChecksumIEEE(data[page : page+1]) // The compiler would leave out a plain read.
	}
	return syscall.Munmap(data)
}

// keepRealCopy makes or frees the copy of the weights. vLLM pins it with cudaHostAlloc (device_allocator/cumem.py), which
// the kernel accounts as shared memory (measured in MakazhanAlpamys/Soup, issue 655).
func (e *engine) keepRealCopy(keep bool) {
	var err error
	switch {
	case !envEnabled("STANDIN_REAL_MEMORY"):
	case keep && e.realCopy == nil:
		size := int(e.model.weightsBytes * (100 + buffersPercent) / 100)
		e.realCopy, err = syscall.Mmap(-1, 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED|syscall.MAP_ANON)
		for page := 0; page < len(e.realCopy); page += os.Getpagesize() {
			e.realCopy[page] = 1
		}
	case !keep && e.realCopy != nil:
		err, e.realCopy = syscall.Munmap(e.realCopy), nil
	}
	if err != nil {
		e.die(err)
	}
}
