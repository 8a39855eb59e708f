# Provisioners that build the Debian package in one machine and copy it to the others. Vagrant's own
# "file" provisioner cannot: its source must exist before the first machine starts.

require "etc"
require "fileutils"
require "tmpdir"

module Shoal
  ROOT = File.expand_path("..", __dir__)
  DIST = File.join(ROOT, "target", "dist")
  # Under Rosetta, only the kernel's version string shows the real CPU.
  ARCH = Etc.uname.values_at(:machine, :version).join.match?(/arm64|aarch64/i) ? "arm64" : "amd64"

  def self.package
    packages = Dir.glob("shoal_*_#{ARCH}.deb", base: DIST).map { |name| File.join(DIST, name) }
    packages.max_by { |path| File.mtime(path) }
  end

  class Unwritable < Vagrant::Errors::VagrantError
    error_message "Cannot write the package to #{DIST}. Make that directory writable for this user."
  end

  class Build < Vagrant.plugin("2", :provisioner)
    def provision
      return if Shoal.package

      # Fail before the build, not after it: `cargo xtask` as root leaves `target` owned by root.
      existing = [DIST, File.dirname(DIST), ROOT].find { |path| File.exist?(path) }
      raise Unwritable unless File.writable?(existing)

      machine.ui.info("No #{ARCH} package in target/dist: building one, which may take half an hour")
      upload_source
      script = "rm -rf shoal && mkdir shoal && tar -xf /tmp/shoal.tar -C shoal && sh shoal/vagrant/build.sh"
      machine.communicate.sudo("cd /var/tmp && #{script}") { |_, text| machine.ui.detail(text.chomp) }
      FileUtils.mkdir_p(DIST)
      # An interrupted download must not count as a package.
      partial = File.join(DIST, "vagrant.partial")
      machine.communicate.download("/tmp/shoal.deb", partial)
      File.rename(partial, File.join(DIST, "shoal_vagrant_#{ARCH}.deb"))
    end

    private

    def upload_source
      Dir.mktmpdir do |directory|
        archive = File.join(directory, "shoal.tar")
        excluded = %w[./target .git .vagrant].map { |name| "--exclude=#{name}" }
        # Without this variable, tar on macOS adds "._" files.
        system({ "COPYFILE_DISABLE" => "1" }, "tar", "-cf", archive, *excluded, "-C", ROOT, ".", exception: true)
        machine.communicate.upload(archive, "/tmp/shoal.tar")
      end
    end
  end

  class Upload < Vagrant.plugin("2", :provisioner)
    # provision.sh reports a missing package.
    def provision
      machine.communicate.upload(Shoal.package, "/tmp/shoal.deb") if Shoal.package
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "shoal"
    provisioner(:shoal_build) { Build }
    provisioner(:shoal_upload) { Upload }
  end
end
