# Installs the program, its units, manual pages, completions and example manifests.
# Included by the Makefile. DESTDIR and PREFIX are honoured; BIN is the built program.
#
#   make install PREFIX=/usr DESTDIR=/tmp/package

PREFIX ?= /usr
DESTDIR ?=
BIN ?= target/dist/hafen
# The same version for this machine, if BIN is for another architecture.
NATIVE_BIN ?= $(BIN)
UNITDIR ?= $(PREFIX)/lib/systemd/system
SYSUSERSDIR ?= $(PREFIX)/lib/sysusers.d
SYSCONFDIR ?= $(if $(filter /usr /usr/local,$(PREFIX)),,$(PREFIX))/etc
NEEDRESTARTDIR ?= $(SYSCONFDIR)/needrestart/conf.d
MANDIR ?= $(PREFIX)/share/man/man1
BASHDIR ?= $(PREFIX)/share/bash-completion/completions
ZSHDIR ?= $(PREFIX)/share/zsh/site-functions
FISHDIR ?= $(PREFIX)/share/fish/vendor_completions.d
EXAMPLEDIR ?= $(PREFIX)/share/doc/hafen/examples
DOCDIR ?= $(PREFIX)/share/doc/hafen
SCHEMADIR ?= $(PREFIX)/share/hafen/schemas
ANSIBLEDIR ?= $(PREFIX)/share/hafen/ansible
INSTALL ?= install

CARGO_DEB = target/deb-lab/bin/cargo-deb
# dpkg and rpm sort 0.3.0~dev before 0.3.0.
PACKAGE_VERSION = $(subst -,~,$(shell sed -n 's/^version = "\(.*\)"$$/\1/p' Cargo.toml))

install_tree = (cd $(1) && find . -type f) | \
  while read -r file; do $(INSTALL) -D -m 0644 "$(1)/$$file" "$(DESTDIR)$(2)/$$file" || exit 1; done

.PHONY: release deb rpm install uninstall

release: deps-release ## build archives, debs and rpms for glibc 2.28 in target/artifacts (ARCH=x86_64 for one; needs micromamba)
	@./dist/release.sh $(ARCH)

deb: $(if $(filter target/dist/hafen,$(BIN)),dist) $(CARGO_DEB) ## build a Debian package in target/debian (BIN= packs another build)
	rm -rf target/package target/debian
	$(MAKE) -s install PREFIX=/usr DESTDIR=target/package ZSHDIR=/usr/share/zsh/vendor-completions
	$(CARGO_DEB) --package hafen --deb-version '$(PACKAGE_VERSION)-1' --no-build --locked --fast --compress-system \
	  --output target/debian/ $(DEB_OPTIONS)

rpm: $(if $(filter target/dist/hafen,$(BIN)),dist) deps-rpm ## build an rpm in target/rpm, on the distribution that it is for (BIN= packs another build)
	rm -rf target/package target/rpm
	$(MAKE) -s install PREFIX=/usr DESTDIR=target/package
	rpmbuild -bb --quiet $(RPM_OPTIONS) --define '_topdir $(CURDIR)/target/rpm' --define '_rpmdir $(CURDIR)/target/rpm' \
	  --define 'hafen_version $(PACKAGE_VERSION)' --define 'hafen_files $(CURDIR)/target/package' dist/hafen.spec

$(CARGO_DEB):
	$(CARGO) install --locked --debug --no-default-features --root target/deb-lab cargo-deb@3.8.0

install: ## install what `make dist` built (PREFIX=/usr, DESTDIR=)
	@[ -x $(BIN) ] || { echo "error: $(BIN) is missing; build it with \`make dist\`, or set BIN=PATH" >&2; exit 1; }
	$(INSTALL) -D -m 0755 $(BIN) $(DESTDIR)$(PREFIX)/bin/hafen
	$(INSTALL) -d $(DESTDIR)$(UNITDIR) $(DESTDIR)$(MANDIR) $(DESTDIR)$(BASHDIR) $(DESTDIR)$(ZSHDIR) $(DESTDIR)$(FISHDIR)
	for unit in hafen.service hafen-shutdown.service hafen-dependencies.target; do \
	  sed 's,/usr/bin/hafen,$(PREFIX)/bin/hafen,' dist/$$unit > $(DESTDIR)$(UNITDIR)/$$unit && \
	  chmod 0644 $(DESTDIR)$(UNITDIR)/$$unit || exit 1; \
	done
	$(INSTALL) -D -m 0644 dist/sessions.conf $(DESTDIR)$(UNITDIR)/session-.scope.d/hafen.conf
	$(INSTALL) -D -m 0644 dist/sysusers.conf $(DESTDIR)$(SYSUSERSDIR)/hafen.conf
	$(INSTALL) -D -m 0644 dist/needrestart.conf $(DESTDIR)$(NEEDRESTARTDIR)/hafen.conf
	$(NATIVE_BIN) man --out $(DESTDIR)$(MANDIR)
	$(NATIVE_BIN) completion bash > $(DESTDIR)$(BASHDIR)/hafen
	$(NATIVE_BIN) completion zsh > $(DESTDIR)$(ZSHDIR)/_hafen
	$(NATIVE_BIN) completion fish > $(DESTDIR)$(FISHDIR)/hafen.fish
	$(call install_tree,manifests,$(EXAMPLEDIR))
	$(call install_tree,docs,$(DOCDIR))
	$(call install_tree,dist/ansible,$(ANSIBLEDIR))
	$(INSTALL) -m 0644 CHANGELOG.md LICENSE-APACHE LICENSE-MIT src/console/assets/vendor/*.LICENSE $(DESTDIR)$(DOCDIR)/
	if [ -d schemas ]; then $(INSTALL) -d $(DESTDIR)$(SCHEMADIR) && \
	  $(INSTALL) -m 0644 schemas/*.json $(DESTDIR)$(SCHEMADIR)/; fi

uninstall: ## remove what `install` installed; data in /var/lib/hafen stays
	@if [ "$$(systemctl show --value -p FragmentPath hafen.service 2>/dev/null)" -ef $(DESTDIR)$(UNITDIR)/hafen.service ] && \
	  systemctl -q is-active hafen.service; then \
	  echo 'error: hafen still runs; move its services away with `hafen agent --stop`' >&2; exit 1; fi
	rm -f $(DESTDIR)$(PREFIX)/bin/hafen $(DESTDIR)$(UNITDIR)/hafen.service $(DESTDIR)$(UNITDIR)/hafen-shutdown.service
	rm -f $(DESTDIR)$(UNITDIR)/session-.scope.d/hafen.conf $(DESTDIR)$(SYSUSERSDIR)/hafen.conf
	rm -f $(DESTDIR)$(UNITDIR)/hafen-dependencies.target $(DESTDIR)$(NEEDRESTARTDIR)/hafen.conf
	rm -f $(DESTDIR)$(MANDIR)/hafen.1 $(DESTDIR)$(MANDIR)/hafen-*.1
	rm -f $(DESTDIR)$(BASHDIR)/hafen $(DESTDIR)$(ZSHDIR)/_hafen $(DESTDIR)$(FISHDIR)/hafen.fish
	rm -rf $(DESTDIR)$(DOCDIR) $(DESTDIR)$(EXAMPLEDIR) $(DESTDIR)$(SCHEMADIR) $(DESTDIR)$(ANSIBLEDIR)
