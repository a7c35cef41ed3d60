#!/bin/bash
# Stands in for systemctl and kubeadm's kubelet.service, because systemd and the kubelet need different enclosures.
pid_file=/run/kubelet.pid
is_running() { [ -e $pid_file ] && kill -0 "$(<$pid_file)" 2>/dev/null; }
stop() {
  if is_running; then kill "$(<$pid_file)"; fi
  while is_running; do sleep 0.1; done
  rm -f $pid_file
}
start() {
  # shellcheck source=/dev/null
  . /var/lib/kubelet/kubeadm-flags.env
  # shellcheck disable=SC2086 # The variable holds several flags.
  setsid kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
    --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS >>/var/log/kubelet.log 2>&1 </dev/null &
  echo $! >$pid_file
}

case "$*" in
daemon-reload | "status kubelet" | "is-enabled kubelet") ;;
"is-active kubelet") is_running && echo active ;;
"stop kubelet") stop ;;
"start kubelet") is_running || start ;;
"restart kubelet") stop && start ;;
*) echo "Loaded: not-found" && exit 4 ;;
esac
