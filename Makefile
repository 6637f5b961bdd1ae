# `make` lists what there is. Everything runs on a laptop without a GPU; nothing here needs Docker or a service.
SHELL := bash
MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help

VERSION   := $(shell ./scripts/version.sh)
LDFLAGS   := -s -w -X main.version=$(VERSION)
PLATFORMS := linux/amd64 linux/arm64 darwin/arm64
TOOL      := go tool -modfile=tools/go.mod
FUZZTIME  ?= 60s
# NVML is reached by cgo, and needs nothing of NVIDIA's to build. Without a C compiler gpupool serves fake GPUs only.
# go-nvml's own warnings about deprecated functions help nobody here, so cgo is quiet (-w).
NVML      ?= $(shell [ "$$(go env GOOS)" = linux ] && command -v "$$(go env CC)" >/dev/null && echo 1 || echo 0)
export CGO_CFLAGS ?= -O2 -g -w
# Releases are built with -trimpath. With it everywhere, the binary, the tests and the tools share compiled packages.
export GOFLAGS := -trimpath $(shell go env GOFLAGS 2>/dev/null)
# What make bench and make fuzz look at: make bench PKG=./internal/core/engine BENCH=Step
PKG       ?= ./...
BENCH     ?= .
# What make test-all runs, if not everything: make test-all TARGETS='test lint'
TARGETS   ?=
# The Kubernetes tests mostly wait, so more of them run at once than there are cores.
TEST_KUBERNETES := GPUPOOL_TARGET=test-kubernetes go test -count 1 -timeout 60m -parallel 6 -v

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-22s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: setup ## build bin/gpupool
	@[ -e bin/gpupool ] || echo "building bin/gpupool: minutes the first time, seconds later"
	@CGO_ENABLED=$(NVML) go build -ldflags '$(LDFLAGS)' -o bin/gpupool ./cmd/gpupool
	@echo "built bin/gpupool $(VERSION)"

.PHONY: release
release: setup ## build what people install into bin/release: archives, .deb, .rpm, container images, a Helm chart
	@VERSION='$(VERSION)' PLATFORMS='$(PLATFORMS)' ./scripts/release.sh

.PHONY: demo
demo: build ## serve real models on fake GPUs, simulate forty on one server, then queue real processes
	@./scripts/demo.sh

.PHONY: test
test: setup-tests ## run the short tests (three minutes), then list what was skipped and why
	@./scripts/test.sh -short

.PHONY: test-long
test-long: setup-long ## 10,000 random histories, storms, crashes, failovers, a page of 10,000 GPUs (half an hour)
	@./scripts/test.sh

.PHONY: test-all
test-all: ## run every test target, CI's first, and summarise; resumes where it stopped (hours)
	@./scripts/test-all.sh $(TARGETS)

.PHONY: test-ray
test-ray: setup-tests ## two Ray clusters, each part of one killed, its network cut, its oldest version (half an hour)
	@GPUPOOL_TARGET=test-ray go test -count 1 -timeout 90m -v -skip '$(value GPUPOOL_TEST_SKIP)' ./test/e2e/ray

.PHONY: chaos-models
chaos-models: setup-tests ## kill engines, workers, clients and the server 100 times while language models are asked
	@GPUPOOL_TARGET=chaos-models go test -count 1 -timeout 90m -v -run '^TestModelsChaos$$' ./test/e2e/models

.PHONY: test-vllm
test-vllm: setup ## run the tests of engines against the real vLLM on a CPU (installs 15 GB, takes minutes)
	@./scripts/vllm.sh

.PHONY: test-sglang
test-sglang: setup ## start, swap and adapt the real SGLang on a CPU; compare downloads with huggingface_hub (installs 10 GB)
	@./scripts/sglang.sh

.PHONY: test-kubernetes
test-kubernetes: setup-kubernetes ## run the tests on Kubernetes 1.32 and 1.34, with simulated and real nodes (a quarter of an hour)
	@$(TEST_KUBERNETES) -run 'Kubernetes|Conforms' ./test/e2e/kubernetes ./internal/site/kubernetes/...

.PHONY: test-kubernetes-source
test-kubernetes-source: setup-kubernetes ## the same on Kubernetes 1.37, which is built once (a quarter of an hour of a core)
	@./scripts/controlplane.sh source
	@GPUPOOL_KUBERNETES=1.37 $(TEST_KUBERNETES) -run 'Kubernetes|Conforms' ./test/e2e/kubernetes ./internal/site/kubernetes/...

.PHONY: test-operators
test-operators: setup-kubernetes ## real operators contend for GPUs; Karpenter scales; NVIDIA's device plugin and llama.cpp on real kubelets
	@./scripts/controlplane.sh upstream karpenter
	@GPUPOOL_TARGET=test-operators go test -count 1 -timeout 60m -parallel 4 -v -run '^TestUpstream' ./test/e2e/kubernetes

.PHONY: check-headline
check-headline: setup ## compare the real server with the simulator on the headline's and a mixed catalogue (30 minutes, on an idle machine)
	@GPUPOOL_TARGET=check-headline go test -count 1 -timeout 1h -v -run '^TestHeadline' ./test/e2e/models

.PHONY: chaos-kubernetes
chaos-kubernetes: setup-kubernetes ## kill gpupool, the API server, etcd and a node 100 times while Jobs run
	@GPUPOOL_STORM_FAULTS=100 $(TEST_KUBERNETES) -run '^TestKubernetesChaos' ./test/e2e/kubernetes

.PHONY: test-lightning
test-lightning: setup-lightning ## preempt a real PyTorch Lightning training twice on a CPU (fetches 350 MB from conda-forge, or more from PyPI)
	@GPUPOOL_TARGET=test-lightning go test -count 1 -timeout 20m -v -run '^TestLightning' ./test/e2e/local ./test/e2e/kubernetes

.PHONY: test-slurm-nodes
test-slurm-nodes: setup-kubernetes setup-lightning ## sbatch, torchrun and submitit on two real kubelets with shared homes (root only)
	@./scripts/setup-slurm.sh
	@GPUPOOL_TARGET=test-slurm-nodes go test -count 1 -timeout 40m -v -run '^TestSlurmOnTwoServers$$' ./test/e2e/kubernetes

.PHONY: test-server
test-server: setup ## install the .deb on Debian 12 and 13 under QEMU: logouts, limits, reboots, power cuts (root only)
	@./scripts/test-server.sh

.PHONY: test-login
test-login: setup-tests ## log in at a real Keycloak, from the command line and from Chromium (needs Java and Maven)
	@./scripts/setup-keycloak.sh
	@GPUPOOL_TARGET=test-login go test -count 1 -timeout 30m -v -run '^TestKeycloak$$' ./test/e2e/auth

.PHONY: fresh
fresh: ## make demo and make test on a bare Debian with a container's rights, as root and as a user (root only)
	@./scripts/fresh.sh

.PHONY: storm-real
storm-real: setup-tests ## 100 faults against three servers and a Redis with replicas, in network namespaces (a quarter of an hour)
	@GPUPOOL_STORM_FAULTS=100 go test -count 1 -timeout 60m -v -run '^TestRealStorm$$' ./test/e2e/recovery

.PHONY: lint
lint: setup ## go vet, golangci-lint, ruff, mypy, eslint, and the architecture tests
	@go vet ./... ./testdata/nvml
	@$(TOOL) golangci-lint run --allow-parallel-runners ./... ./testdata/nvml
	@./scripts/lint-scripts.sh
	@go test -timeout 60m ./internal/archtest # CI runs this at the lowest priority

.PHONY: bench
bench: setup ## run the benchmarks (PKG=./internal/core/engine BENCH=Step to choose)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem $(PKG)

.PHONY: fuzz
fuzz: setup ## fuzz every target in the tree for FUZZTIME (60s) each
	@FUZZTIME=$(FUZZTIME) ./scripts/fuzz.sh $(PKG)

.PHONY: clean
clean: ## remove what make built
	@rm -rf bin coverage* junit*.xml

.PHONY: mocks
mocks: setup-tests ## build bin/mock and bin/mock-cuda: libraries of NVIDIA's for machines without a GPU
	@./testdata/nvml/build.sh bin/mock && ./testdata/cuda/build.sh bin/mock-cuda

# What the others need first; quiet and quick when nothing is missing.
.PHONY: setup setup-tests setup-long setup-kubernetes setup-lightning
setup:
	@./scripts/setup.sh
setup-tests:
	@./scripts/setup.sh tests
setup-kubernetes: setup-tests
	@./scripts/controlplane.sh
setup-lightning: setup
	@./scripts/setup-launchers.sh
setup-long: setup-tests
	@./scripts/setup-nvidia.sh && ./scripts/setup-loadgen.sh && ./scripts/setup-sdks.sh && ./scripts/setup-slurm.sh && ./scripts/setup-notebook.sh
