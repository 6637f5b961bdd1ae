package serving

import (
	"context"
	"fmt"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// This file answers the questions of package resolve.

// newServer describes this server to package resolve.
func newServer(o *Options, pool *workerPool) *resolve.Server {
	s := &resolve.Server{
		Hardware: pool, DefaultPool: o.DefaultPool, DefaultImage: o.Machine.DefaultImage, ImagesUseDocker: o.Machine.ImagesUseDocker,
		HostMiB: o.HostMiB, Remote: o.Remote, Autoscaled: o.isAutoscaled(), SharedHome: o.SharedHome,
	}
	if o.Remote {
		s.PodTemplateDigest = catalog.Digest(string(o.PodTemplate))
	}
	if o.Machine.SwitchesUsers {
		s.AccountOf = o.Machine.accountOf
	}
	return s
}

// Kinds implements resolve.Hardware.
func (p *workerPool) Kinds(pool string) []string { return p.opts.Loop.Kinds(pool) }

// GPUModels implements resolve.Hardware.
func (p *workerPool) GPUModels(c resolve.Class) []gpu.Model {
	c.Request.Hosts = p.opts.selectedHosts(c.Request)
	return p.opts.Loop.WorkingModels(c.Pool, c.Request)
}

// LargestHost implements resolve.Hardware.
func (p *workerPool) LargestHost(c resolve.Class) sizing.Host {
	return p.opts.Loop.LargestHost(p.opts.Loop.PoolOrFirst(c.Pool), p.opts.selectedHosts(c.Request))
}

// HostsFor implements resolve.Hardware.
func (p *workerPool) HostsFor(c resolve.Class) []string {
	if p.opts.Pods == nil {
		return nil
	}
	spec, hosts := p.spec(endpoint.Submission{Class: c}), p.opts.selectedHosts(c.Request)
	spec.Pool, spec.AwaitsHost = p.opts.Loop.PoolOrFirst(spec.Pool), false
	spec.Request.NodeSet, spec.Request.Hosts = "", hosts
	if p.opts.Loop.CheckFeasible(&spec) != nil {
		return []string{}
	}
	return hosts
}

// Texts implements resolve.Facts.
func (r *resolution) Texts(c catalog.Captured) []engine.Text { return r.rs.keys.openTexts(c) }

// HasSecrets implements resolve.Facts.
func (r *resolution) HasSecrets(names []string) bool {
	_, err := r.rs.readSecrets(names)
	return err == nil
}

// PastRequests implements resolve.Facts.
func (r *resolution) PastRequests(model string) int64 { return r.rs.pastRequests(model) }

// Files implements resolve.Facts. It reads files on this host in the background, and knows others from their preparation.
func (r *resolution) Files(q resolve.FileQuery) resolve.Files {
	def, rs := q.Stored, r.rs
	switch {
	case (def.Base != "" || q.Options.Source != "") && rs.server.SeesFilesOf(q.Image):
		key := readKey(def, q.Host)
		read := rs.files.get(key, func() resolve.Files { return rs.readFiles(q) })
		files := read.result()
		r.reads = append(r.reads, usedRead{key, read, files.IsPending()})
		return files
	case def.Base == "" && def.IsPrepared() && def.Prepared.Files.Path != "":
		return resolve.Files{Info: def.Prepared.Files, Hosts: def.Prepared.Hosts}
	}
	return resolve.Files{Err: modelfile.ErrNotLocal}
}

// readKey identifies a read of a model's files by the engines of host, which is the model or its base.
func readKey(def, host *catalog.Model) string {
	return fmt.Sprint(def.Name, "\x00", def.Revision, host.Revision, host.User)
}

// readFiles reads a model's files as the user of its engines.
func (rs *resolver) readFiles(q resolve.FileQuery) (f resolve.Files) {
	def, e := q.Stored, q.Engine
	request := inspect.Request{User: rs.Machine.userOf(q.Host.User), Dir: e.Dir, Source: q.Options.Source, Revision: q.Options.Revision, Adapter: def.Adapter}
	_, request.Env = q.Kind.Unwrap(e.Command, rs.engineEnv(*q.Host))
	f.Files, f.Err = request.Run(context.Background(), rs.Machine.Executable)
	isAdapter := def.Base != ""
	if f.FatalErr() != nil && !isAdapter && e.Download.Path != "" && modelfile.IsIncomplete(e.Download.Path) {
		return resolve.Files{Info: def.Prepared.Files} // Its next start downloads them again.
	}
	if f.FatalErr() != nil && (rs.Remote || !isAdapter && engine.IsScriptOrContainer(e.Command)) {
		f.Err = modelfile.ErrNotLocal // They may be on the nodes' own disks or in the image, or the script may fetch them.
	}
	if f.Err == nil && isAdapter && q.Kind.GGUF != (f.Adapter.Format == modelfile.GGUF) {
		f.Err = fmt.Errorf("%s is in format %s, which %s cannot load: llama.cpp takes a GGUF file, other engines a PEFT directory",
			def.Adapter, f.Adapter.Format, e.Kind)
	}
	return f
}
