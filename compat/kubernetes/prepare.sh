# shellcheck shell=bash disable=SC2154
# Prepares the suites of Kubernetes. `compat/run` sources this file, and works in compat/go.

# go.mod cannot require k8s.io/kubernetes, whose own requirements have no versions.
framework_module=k8s.io/kubernetes@v1.37.3
framework_sum=h1:pdZOIMZqh0tZRW6V/fkDfxMQqRdYKWM/IN5E26rfIk8=
server_version=1.34.3

# Builds the tests of a package in a temporary module, which has the versions of go.mod.
# Go allows no overlay in its module cache, so the module holds copies.
build_kubernetes_tests() {
    local package=$1 module=$target/compat/kubernetes/module
    rm -rf "$module" && mkdir -p "$module" && cp go.mod go.sum "$module"
    if [[ $package == k8s.io/apiserver/* ]]; then copy_apiserver; else copy_framework; fi
    (cd "$module" && go mod edit -module k8s.io/kubernetes &&
        go_shared test -mod=mod -vet=off -c -o "$program" "$package")
}

# Copies k8s.io/apiserver, and replaces the function that starts its test server.
copy_apiserver() {
    local testserver=$module/apiserver/pkg/storage/etcd3/testserver
    go mod download k8s.io/apiserver
    cp -R --no-preserve=mode "$(go list -m -f '{{.Dir}}' k8s.io/apiserver)" "$module/apiserver"
    sed -i 's/^func RunEtcd(/func runEmbeddedEtcd(/' "$testserver/test_server.go"
    cp ../kubernetes/testserver.go "$testserver"
    # This test relies on an earlier test to detect a feature. Here each test runs alone.
    local test=TestWatchListIsSynchronisedWhenNoEventsFromStoreReceived
    sed -i "/^func $test(/a forceRequestWatchProgressSupport(t)" \
        "$module/apiserver/pkg/storage/cacher/cacher_whitebox_test.go"
    go mod edit -replace k8s.io/apiserver=./apiserver "$module/go.mod"
}

# Copies the files of the integration framework that start etcd. The others need all of Kubernetes.
copy_framework() {
    local download
    download=$(cd / && go mod download -json "$framework_module") || true
    if [[ $download != *"\"$framework_sum\""* ]]; then
        echo "$framework_module is unavailable, or its checksum has changed: $download" >&2
        exit 1
    fi
    (cd "$(go env GOMODCACHE)/$framework_module" && cp --parents --no-preserve=mode \
        test/integration/framework/{etcd,goleak}.go pkg/util/env/env.go "$module")
    cp ../kubernetes/framework_test.go "$module/test/integration/framework"
}

# Installs kubeadm, kubectl and the control plane, unless the variable names their directory.
install_kubernetes() {
    local prefix=$target/compat/kubernetes/$server_version
    [[ ${QUORATE_TEST_KUBERNETES:-} ]] && return
    if ! [[ -x $prefix/bin/kubeadm && -x $prefix/bin/kubectl ]]; then
        if ! command -v micromamba >/dev/null; then
            echo "Kubernetes: NOT TESTED; install micromamba, or set QUORATE_TEST_KUBERNETES" >&2
            exit 3
        fi
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge \
            "kubernetes-server=$server_version" "kubernetes-client=$server_version"
    fi
    export QUORATE_TEST_KUBERNETES=$prefix/bin
}
