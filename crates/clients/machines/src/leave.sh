# What `wharf machine rm` removes from a machine beside its cluster. The shell reads this file after actions.sh.
# shellcheck shell=bash disable=SC2154,SC2016 # The other files set the variables, and other shells expand the quoted ones.

# Prints root, the user who has called sudo, and the other users who have used wharf.
list_client_users() {
    local user home
    {
        printf '%s\n' root ${SUDO_USER:+"$SUDO_USER"}
        getent passwd | while IFS=: read -r user _ _ _ _ home _; do [ ! -d "$home/.config/wharf" ] || echo "$user"; done
    } | sort -u
}

close_firewalld_ports() {
    local zone rule scope sender='family="ipv[46]" source address="[^"]*"'
    # Rich rules have no comment, so Wharf's are recognized by their exact form and their port.
    local own="^rule ($sender port port=\"(7400|5000|748[123])\"|port port=\"(80|443|7400|7482)\") protocol=\"(tcp|udp)\" accept\$"
    for scope in '' --permanent; do
        for zone in $(firewall-cmd $scope --get-zones); do
            firewall-cmd $scope --zone="$zone" --list-rich-rules | while read -r rule; do
                [[ ! $rule =~ $own ]] || firewall-cmd $scope --zone="$zone" --remove-rich-rule="$rule" </dev/null
            done
        done
    done
    if [[ " $(firewall-cmd --permanent --get-zones) " == *" wharf "* ]]; then
        firewall-cmd --permanent --delete-zone=wharf
        firewall-cmd --reload
    fi
}

# Removes all rules that wharf has added to the firewall of this machine.
close_ports() {
    local words program file own='-m comment --comment wharf -j ACCEPT'
    lock_machine
    exec >&2
    if systemctl is-active --quiet firewalld; then close_firewalld_ports; fi
    if has_program ufw; then
        ufw show added | sed -n "s/^ufw \(allow .*\) comment 'wharf'\$/\1/p" | while read -r -a words; do
            ufw delete "${words[@]}" comment wharf </dev/null
        done
    fi
    for program in iptables ip6tables; do
        # The program may be missing, or the kernel may lack IPv6.
        { "$program" -w -S INPUT 2>/dev/null || true; } | sed -n "s/^-A \(INPUT .* $own\)\$/\1/p" | while read -r -a words; do
            "$program" -w -D "${words[@]}"
        done
    done
    for file in /etc/iptables/rules.v{4,6} /etc/sysconfig/ip{,6}tables; do
        ! grep -qs -e "^-A INPUT .* $own\$" "$file" || sed -i --follow-symlinks "/^-A INPUT .* $own\$/d" "$file"
    done
}

remove_archive() {
    cd /usr/local || return
    rm -rf share/wharf share/doc/wharf || return
    rm -f share/man/man1/wharf{,-*}.1.gz share/man/man8/wharf-*.8.gz share/bash-completion/completions/wharf \
        share/zsh/vendor-completions/_wharf share/fish/vendor_completions.d/wharf.fish lib/sysctl.d/99-wharf.conf \
        lib/firewalld/services/wharf-*.xml lib/systemd/system/wharf-{agent,controller,registry}.service \
        bin/wharf{,-agent,-controller,-proxy,-registry,-setup,-shim}
}

remove_package() {
    case $(find_installation) in
        deb) DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 purge wharf ;;
        rpm) rpm --erase wharf ;;
        archive) remove_archive ;;
    esac
}

# uninstall: removes the programs, and what only they need. It follows end_members. Prints what it cannot remove.
uninstall() {
    local user output
    lock_machine
    # If it wrote to a client that has been interrupted, the package manager would end in the middle of its work.
    output=$(remove_package 2>&1 </dev/null) || { echo "$output" >&2 && die "cannot remove the package wharf; see the cause above"; }
    systemctl daemon-reload
    for user in $(list_client_users); do
        # This stops at a directory that still has the context of another cluster.
        runuser -u "$user" -- sh -c 'cd "$HOME/.config/wharf" && rmdir contexts && rm -rf addresses settings.json && rmdir "$PWD"' \
            </dev/null 2>/dev/null || true
    done
    ! getent group wharf >/dev/null || groupdel wharf || echo "kept the group wharf"
    rm -rf "$downloads" /run/wharf-upgrade.lock "$ending_mark"
    rmdir "${level_hold%/*}" "$settings" "$data/controller" "$data" 2>/dev/null || true
    [ ! -d "$settings" ] || echo "kept your own files in $settings"
}
