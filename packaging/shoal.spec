# Packs the files that `cargo xtask dist` has laid out, unchanged.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global _binary_payload w6.xzdio
# Licences are no documentation, which an installation may exclude.
%global __docdir_path /usr/share/man
%global _buildhost localhost
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: shoal
Version: %{shoal_version}
Release: 1
Summary: Services on a cluster of Linux hosts
License: Apache-2.0 OR MIT
Recommends: ca-certificates

%description
Shoal joins Linux hosts into one cluster that runs services and load-balances
their traffic with eBPF. Installing it starts nothing: see installation.md in
/usr/share/doc/shoal.

%install
cp --archive "%{shoal_tree}/." "%{buildroot}"

%files
%dir /etc/needrestart
%dir /etc/needrestart/conf.d
%config(noreplace) /etc/needrestart/conf.d/shoal.conf
%dir /etc/shoal
%config(noreplace) /etc/shoal/shoal.toml
/usr/bin/shoal
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
%dir /usr/share/doc/shoal
%doc /usr/share/doc/shoal/installation.md
%license /usr/share/doc/shoal/LICENSE-*
%license /usr/share/doc/shoal/copyright
%license /usr/share/doc/shoal/third-party-notices
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/shoal
/usr/share/zsh/site-functions/*
/usr/share/zsh/vendor-completions/*

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    # Restarts a running daemon, also one from an archive. Tasks and their traffic continue.
    systemctl try-restart shoal.service || true
    if [ -d /var/lib/shoal/tasks ]; then
        systemctl start --no-block shoal-tasks.service || true
    fi
fi

%preun
if [ "$1" -eq 0 ]; then
    systemctl --quiet disable shoal.service || true
    if [ -d /run/systemd/system ]; then
        systemctl stop shoal.service shoal-tasks.service || true
    fi
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
if [ "$1" -eq 0 ] && [ -e /var/lib/shoal ]; then
    echo "shoal: /var/lib/shoal is kept, and tasks keep running unless 'shoal leave' stopped them." >&2
fi
