# `make` lists the targets. Everything runs on a laptop without a GPU; nothing here needs Docker or a service.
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
# The packages for make bench and make fuzz: make bench PKG=./internal/core/engine BENCH=Step
PKG       ?= ./...
BENCH     ?= .
# What make test-all runs, if not everything: make test-all TARGETS='test lint'
TARGETS   ?=
# The Kubernetes tests mostly wait, so more of them run at once than there are cores.
TEST_KUBERNETES := GPUPOOL_TARGET=test-kubernetes go test -count 1 -timeout 60m -parallel 6 -v

##@ Users

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^##@ / {print gap substr($$0, 5); gap = "\n"} /^[a-z-]+:.*## / {printf "  make %-22s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: setup ## build bin/gpupool
	@[ -e bin/gpupool ] || echo "building bin/gpupool: minutes the first time, seconds later"
	@CGO_ENABLED=$(NVML) go build -ldflags '$(LDFLAGS)' -o bin/gpupool ./cmd/gpupool
	@echo "built bin/gpupool $(VERSION)"
	@[ $(NVML) = 1 ] || printf '%s\n' >&2 \
		"warning: this binary has no GPU support (NVML). It works as a client and with fake GPUs, but cannot use real ones." \
		"For those, build it on Linux with a C compiler: sudo apt-get install gcc libc6-dev (RHEL: sudo dnf install gcc), then make build"

.PHONY: demo
demo: build ## serve real models and queue real processes on fake GPUs
	@./scripts/demo.sh

.PHONY: report
report: ## test gpupool on this machine's free GPUs, and write a report to send to us (30-50 min)
	@./scripts/hardware-report.sh --run

.PHONY: test
test: setup-tests ## run the short tests, and list the skipped ones (3 min)
	@./scripts/test.sh -short

.PHONY: clean
clean: ## remove build outputs
	@rm -rf bin coverage* junit*.xml

##@ Contributors: everyday work

.PHONY: test-long
test-long: setup-long ## run race, property-based, fault, failover and browser tests (30 min)
	@./scripts/test.sh

.PHONY: lint
lint: setup ## golangci-lint (with go vet), ruff, mypy, eslint, tsc, and the architecture tests
	@$(TOOL) golangci-lint run --allow-parallel-runners ./... ./testdata/nvml
	@./scripts/lint-scripts.sh
	@./scripts/compile-without-cgo.sh
	@go test -timeout 60m ./internal/archtest # CI runs this at the lowest priority

.PHONY: bench
bench: setup ## run the benchmarks (PKG=./internal/core/engine BENCH=Step to choose)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem $(PKG)

.PHONY: fuzz
fuzz: setup ## fuzz every target in the tree for FUZZTIME (60s) each
	@FUZZTIME=$(FUZZTIME) ./scripts/fuzz.sh $(PKG)

.PHONY: mocks
mocks: setup-tests ## build mocks of NVML and libcuda into bin/mock and bin/mock-cuda
	@./testdata/nvml/build.sh bin/mock && ./testdata/cuda/build.sh bin/mock-cuda

##@ Contributors: after changing an integration

.PHONY: test-ray
test-ray: setup-tests ## test Ray under crashes and partitions, and its oldest version (30 min)
	@GPUPOOL_TARGET=test-ray go test -count 1 -timeout 90m -v -skip '$(value GPUPOOL_TEST_SKIP)' ./test/e2e/ray

.PHONY: test-vllm
test-vllm: setup ## test against the real vLLM on a CPU (installs 15 GB)
	@./scripts/vllm.sh

.PHONY: test-cuda
test-cuda: setup-tests ## test the README and the engines' CUDA builds on a stand-in for CUDA (installs 12 GB)
	@./scripts/cuda.sh

.PHONY: test-sglang
test-sglang: setup ## test against the real SGLang and huggingface_hub on a CPU (installs 10 GB)
	@./scripts/sglang.sh

.PHONY: test-kubernetes
test-kubernetes: setup-kubernetes ## test on Kubernetes 1.32 and 1.34, with simulated and real nodes
	@$(TEST_KUBERNETES) -run 'Kubernetes|Conforms' ./test/e2e/kubernetes ./internal/site/kubernetes/...

.PHONY: test-kubernetes-source
test-kubernetes-source: setup-kubernetes ## test on Kubernetes 1.37, built once from source (15 CPU minutes)
	@./scripts/controlplane.sh source
	@GPUPOOL_KUBERNETES=1.37 $(TEST_KUBERNETES) -run 'Kubernetes|Conforms' ./test/e2e/kubernetes ./internal/site/kubernetes/...

.PHONY: test-operators
test-operators: setup-kubernetes ## test with real job operators, Karpenter and NVIDIA's device plugin
	@./scripts/controlplane.sh upstream karpenter
	@GPUPOOL_TARGET=test-operators go test -count 1 -timeout 60m -parallel 4 -v -run '^TestUpstream' ./test/e2e/kubernetes

.PHONY: test-lightning
test-lightning: setup-lightning ## preempt and resume real PyTorch Lightning (downloads 350 MB or more)
	@GPUPOOL_TARGET=test-lightning go test -count 1 -timeout 20m -v -run '^TestLightning' ./test/e2e/local ./test/e2e/kubernetes

.PHONY: test-slurm-nodes
test-slurm-nodes: setup-kubernetes setup-lightning ## test sbatch, torchrun and submitit on two real kubelets (root only)
	@./scripts/setup-slurm.sh
	@GPUPOOL_TARGET=test-slurm-nodes go test -count 1 -timeout 40m -v -run '^TestSlurmOnTwoServers$$' ./test/e2e/kubernetes

.PHONY: test-server
test-server: setup ## test the .deb on Debian 12 and 13 under QEMU, with reboots (root, two idle cores, 50 min)
	@./scripts/test-server.sh

.PHONY: test-login
test-login: setup-tests ## test CLI and browser login with a real Keycloak (needs Java and Maven)
	@./scripts/setup-keycloak.sh
	@GPUPOOL_TARGET=test-login go test -count 1 -timeout 30m -v -run '^TestKeycloak$$' ./test/e2e/auth

##@ Maintainers: before a release

.PHONY: test-all
test-all: ## run every test target and summarise; resumable (hours)
	@./scripts/test-all.sh $(TARGETS)

.PHONY: check-headline
check-headline: setup ## compare model serving with its simulation (95 min on an idle machine)
	@GPUPOOL_TARGET=check-headline go test -count 1 -timeout 2h -v -run '^TestHeadline' ./test/e2e/models

.PHONY: check-scoreboard
check-scoreboard: setup ## check every seed of every simulated row and baseline against its recording (1 h)
	@GPUPOOL_TARGET=check-scoreboard GOGC=300 go test -count 1 -timeout 4h -v -run '^(TestScoreboard|TestBaselines|TestMarginOfBusyModels)$$' ./internal/lab/serving

.PHONY: check-endpoint
check-endpoint: setup-tests ## compare the endpoint with nginx 100 times, and send a batch of 5,000 (35 min, as root)
	@GPUPOOL_TARGET=check-endpoint go test -count 1 -timeout 1h -parallel 4 -v -run '^TestSameAsNginx|^TestBatchBesidePeople$$|^TestThousandModels$$' ./test/e2e/models

.PHONY: chaos-models
chaos-models: setup-tests ## kill engines, workers, clients and the server 100 times under load
	@GPUPOOL_TARGET=chaos-models go test -count 1 -timeout 90m -v -run '^TestModelsChaos$$' ./test/e2e/models

.PHONY: chaos-kubernetes
chaos-kubernetes: setup-kubernetes ## kill gpupool, the API server, etcd and a node 100 times while Jobs run
	@GPUPOOL_STORM_FAULTS=100 $(TEST_KUBERNETES) -run '^TestKubernetesChaos' ./test/e2e/kubernetes

.PHONY: storm-real
storm-real: setup-tests ## inject 100 faults into three servers and a replicated Redis (15 min)
	@GPUPOOL_STORM_FAULTS=100 go test -count 1 -timeout 60m -v -run '^TestRealStorm$$' ./test/e2e/recovery

.PHONY: fresh
fresh: ## run make demo and make test on a bare Debian (root only)
	@./scripts/fresh.sh

.PHONY: release
release: setup ## build archives, .deb, .rpm, images and the Helm chart into bin/release
	@VERSION='$(VERSION)' PLATFORMS='$(PLATFORMS)' ./scripts/release.sh

# Prerequisites of the other targets. They are silent and fast when nothing is missing.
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

# Fills Go's build cache. CI runs it while the tests' tools are downloaded.
.PHONY: precompile
precompile: setup
	@go build ./...
	@$(TOOL) -n gotestsum >/dev/null
	@$(TOOL) -n golangci-lint >/dev/null
