// Package nvmlhelper is the process "gpupool __nvml", which turns the requests of package protocol
// into NVML calls. It is the only package that links go-nvml, because a fault in the library ends or
// hangs the process that loaded it (ADR 11). It decides nothing and stores nothing.
//
// It runs as its parent's user. Under a server this is root, which MIG changes need. Under a model worker or gpupool
// doctor it may be unprivileged, and receives only read-only requests.
//
// Each request has its own goroutine, so a GPU that hangs does not delay calls on the others.
package nvmlhelper
