# What Sidekiq's processes run.
require "sidekiq"

# The default of 5 s is below the time for which a proxy holds a request (docs/clients.md).
redis = { url: ENV.fetch("REDIS_URL"), network_timeout: 30, ssl_params: { ca_file: ENV.fetch("CA") } }
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }

class Record
  include Sidekiq::Worker
  sidekiq_options retry: 3

  def perform(path, number)
    File.open(path, "a") { |file| file.write("#{number}\n") }
  end
end
